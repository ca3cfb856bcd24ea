using Skein.Data.Images;
using Skein.Data.Migrations;

namespace Skein.Data.Tests.Images;

/// <summary>Every image here is one shade of gray, which tells where it went.</summary>
public sealed class PreparedImagesTests : IDisposable
{
    // PixelRangeTests has the range of a new run.
    private static readonly ImageTask WithoutBlackLevel = new() { Rules = new(5) };

    private readonly string root = Directory.CreateTempSubdirectory("skein-images-").FullName;

    public void Dispose() => Directory.Delete(root, recursive: true);

    [Theory]
    [InlineData("train/{0}", "val/{0}", "test/{0}")]
    [InlineData("Training/{0}", "dev/{0}", "holdout/{0}")]
    [InlineData("seg_train/seg_train/{0}", "seg_valid/seg_valid/{0}", "seg_test/seg_test/{0}")]
    [InlineData("TrainSet/{0}", "val2017/{0}", "test_images/{0}")]
    [InlineData("{0}/train", "{0}/val", "{0}/test")]
    public void Splits_are_found_by_their_names_and_other_folders_are_named(string train, string validation, string test)
    {
        foreach ((string label, int shade) in new[] { ("cat", 0), ("dog", 100) })
        {
            Save(train.Replace("{0}", label), shade + 1, shade + 2);
            Save(validation.Replace("{0}", label), shade + 3);
            Save(test.Replace("{0}", label), shade + 4);
        }

        Save(train.StartsWith('{') ? "cat/plots" : "plots", 200);
        var images = new PreparedImages(root);
        Assert.Equal(["cat", "dog"], images.Target.Labels);
        Assert.Equal([[1, 2, 101, 102], [3, 103], [4, 104]], new[] { images.Training, images.Validation, images.Test! }.Select(Shades));
        Assert.Contains("plots", Assert.Single(images.Findings, static notice => notice.Code == "unused-file").Text);
        Assert.Equal(2, ImageSplits.ChooseScored(ImageSet.Open(root), static _ => { }).Length);
    }

    [Theory]
    [InlineData("test")]
    [InlineData("test/unknown")]
    public void A_test_folder_without_labels_is_left_out(string test)
    {
        Save("train/cat", 1, 2, 3);
        Save("train/dog", 4, 5, 6);
        Save(test, 7, 8);
        var images = new PreparedImages(root);
        Assert.Null(images.Test);
        Assert.Equal([1, 2, 3, 4, 5, 6], Shades(images.Training).Concat(Shades(images.Validation)).Order());
        Assert.Contains("no labels", Assert.Single(images.Notices));
    }

    [Theory]
    [InlineData("car", "train", false)]
    [InlineData("test", "val", true)]
    [InlineData("unlabeled", "train/cat", true)]
    public void Classes_that_may_be_splits_get_a_warning(string one, string other, bool warns)
    {
        Save(one, 1, 2, 3);
        Save(other, 4, 5, 6);
        Assert.Equal(warns, new PreparedImages(root).Findings.Any(static notice => notice.Code == "suspect-labels"));
    }

    [Fact]
    public void Splits_without_classes_are_refused()
    {
        Save("train", 1, 2, 3);
        Save("test", 4, 5, 6);
        Assert.Contains("but no classes", Assert.Throws<InvalidDataException>(() => new PreparedImages(root)).Message);
    }

    [Fact]
    public void Copies_stay_on_one_side_and_test_data_is_not_trained_on()
    {
        foreach (string copy in (string[])["a", "b", "c"])
        {
            Save($"cat/{copy}", [.. Enumerable.Range(1, 20)]);
            Save($"dog/{copy}", [.. Enumerable.Range(101, 20)]);
        }

        var drawn = new PreparedImages(root);
        Assert.Empty(Shades(drawn.Training).Intersect(Shades(drawn.Validation)));
        Assert.Equal(120, drawn.Training.Classes.Count + drawn.Validation.Classes.Count);
        var released = new PreparedImages(root, new() { Rules = new(1) });
        Assert.Equal(24, released.Validation.Classes.Count);

        Save("later/cat", 1, 50);
        var tested = new PreparedImages(root, new() { TestData = $"{root}/later" });
        Assert.Equal(["cat", "dog"], tested.Target.Labels);
        Assert.Equal([1, 50], Shades(tested.Test!));
        Assert.Equal(120, tested.Training.Classes.Count + tested.Validation.Classes.Count);
        Assert.DoesNotContain(50, Shades(tested.Training));
        var resumed = new PreparedImages(root, new() { TestData = $"{root}/later", Rules = DataRuleSet.OfPrograms });
        Assert.Empty(Shades(resumed.Training).Intersect([1, 50]));
    }

    [Theory]
    [InlineData("images", "masks", true)]
    [InlineData("JPEGImages", "SegmentationClass", true)]
    [InlineData("no_mask", "mask", false)]
    public void Data_for_segmentation_is_refused(string one, string other, bool isRefused)
    {
        Save(one, 1, 2, 3);
        Save(other, 4, 5, 6);
        Assert.Equal(isRefused, Record.Exception(() => new PreparedImages(root))?.Message.Contains("segmentation") == true);
    }

    [Fact]
    public void A_table_gives_the_labels_of_images_in_a_folder_beside_it()
    {
        Save("train_images", 1, 2, 3, 4, 5, 6);
        Save("test_images", 1);
        File.WriteAllLines($"{root}/train.csv", ["id,file,kind", .. Enumerable.Range(1, 6).Select(static i => $"{i},{i}.png,k{i % 2}")]);
        var table = new ImageTable(new(), "kind");
        Assert.True(table.HasOnlyPaths($"{root}/train.csv"));
        var images = new PreparedImages($"{root}/train.csv", new() { Table = table });
        Assert.Equal(Shades(images.Training).Select(static shade => shade % 2), images.Training.Classes);
        Assert.Equal(6, images.Training.Classes.Count + images.Validation.Classes.Count);
    }

    [Fact]
    public void Identifiers_name_images_without_their_extension()
    {
        Save("train", 1, 2, 3, 4, 5, 6);
        Save("test", 1, 2);
        string path = $"{root}/trainLabels.csv";
        File.WriteAllLines(path, ["id,kind", .. Enumerable.Range(1, 6).Select(static i => $"{i},k{i % 2}")]);
        var table = new ImageTable(new(), "kind");
        Assert.True(table.HasOnlyPaths(path));
        var images = new PreparedImages(path, new() { Table = table });
        Assert.Equal([1, 2, 3, 4, 5, 6], Shades(images.Training).Concat(Shades(images.Validation)).Order());
        Assert.Equal(Shades(images.Training).Select(static shade => shade % 2), images.Training.Classes);

        File.WriteAllLines(path, ["id,kind", "1,a", "7,b"]);
        Assert.False(table.HasOnlyPaths(path));
    }

    [Fact]
    public void A_model_reads_a_table_of_images_as_training_did()
    {
        Save("small", 200);
        Save("full", 1, 2, 3, 4, 5, 6);
        string path = $"{root}/list.csv";
        IEnumerable<string> rows = Enumerable.Range(1, 6).Select(static i => $"small/200.png,full/{i}.png,{(i < 4 ? "EU" : "NA")}");
        File.WriteAllLines(path, rows.Prepend("preview,file,kind"));
        var images = new PreparedImages(path, new() { Table = new(new() { Missing = [""] }, "kind", "file") });
        var stored = ImagePreprocessing.FromJson(images.Preprocessing.ToJson());
        List<byte> seen = [];
        using var predictor = new ImagePredictor(stored.Shape, images.Target, Predict) { Reading = stored.Reading };
        predictor.Evaluate(path);
        Assert.Equal([1, 2, 3, 4, 5, 6], seen);

        File.WriteAllLines(path, ["photo,kind", "full/1.png,EU", ",EU"]);
        List<string> notices = [];
        predictor.Evaluate(path, new() { Notice = notices.Add, Table = new() { SkipBadRows = true } });
        Assert.Contains(notices, static notice => notice.Contains("lacks the column 'file'"));
        Assert.Contains(notices, static notice => notice.Contains("skipped 1 bad row"));

        float[] Predict(byte[] pixels)
        {
            seen.AddRange(pixels);
            return [.. Enumerable.Repeat(0.5f, 2 * pixels.Length)];
        }
    }

    [Fact]
    public void An_overexposed_image_does_not_turn_the_others_black()
    {
        int[] values = [.. Enumerable.Range(1, 40).Select(static i => 6 * i), 65535];
        foreach (int value in values) TestImages.Save($"{root}/{value > 120}/{value}.png", Deep(0, 1, value));
        var images = new PreparedImages(root, WithoutBlackLevel);
        Assert.Equal([.. values[..^1], 255], Shades(images.Training).Concat(Shades(images.Validation)).Order());
    }

    [Theory]
    [InlineData(1023, 900, null)]
    [InlineData(1023, 1500, "clipped")]
    [InlineData(0, 60_000, null)]
    [InlineData(0, 900, "nearly black")]
    public void Prediction_names_images_with_another_range(int white, int value, string? problem)
    {
        Save("old/a", 1, 2, 3);
        Save("old/b", 4, 5, 6);
        TestImages.Save($"{root}/new/1.png", Deep(0, 1, value));
        using var predictor = new ImagePredictor(
            new(1, 1, 1) { WhiteLevel = white }, new PreparedImages($"{root}/old").Target, static _ => [0.5f, 0.5f]);
        List<string> notices = [];
        predictor.Predict($"{root}/new", $"{root}/out.csv", new() { Notice = notices.Add });
        Assert.Equal(problem is null ? [] : [true], notices.Select(notice => notice.Contains($"so they are {problem}")));
    }

    [Theory]
    [InlineData(0, 1, 255)]
    [InlineData(0, 1, 4095)]
    [InlineData(4, 2, 1023)]
    [InlineData(2, 3, 1023)]
    public void Sixteen_bit_images_with_a_small_range_keep_their_contrast(byte colorType, int samples, int white)
    {
        int[] values = [white / 5, 2 * white / 5, 3 * white / 5, white];
        foreach (int value in values) TestImages.Save($"{root}/{value > white / 2}/{value}.png", Deep(colorType, samples, value));
        var images = new PreparedImages(root, WithoutBlackLevel);
        Assert.Equal([51, 102, 153, 255], Shades(images.Training).Concat(Shades(images.Validation)).Order());

        var pixel = new byte[1];
        ImageDecoder.Decode(Deep(colorType, samples, values[1]), ImagePreprocessing.FromJson(images.Preprocessing.ToJson()).Shape, pixel);
        Assert.Equal(102, pixel[0]);
    }

    // A PNG of one pixel, which has the same value in each sample.
    private static byte[] Deep(byte colorType, int samples, int value) => TestImages.EncodeDeep(1, 1, colorType, samples, _ => value);

    private static int[] Shades(LabeledImages images) =>
    [
        .. images.Classes.Select((_, index) =>
        {
            var pixel = new byte[1];
            images.Read(index, pixel);
            return (int)pixel[0];
        }),
    ];

    private void Save(string folder, params int[] shades) => Array.ForEach(
        shades, shade => TestImages.Save($"{root}/{folder}/{shade}.png", TestImages.Encode(1, 1, (_, _) => TestImages.Gray(shade))));
}
