using Skein.Data.Images.Volumes;
using Skein.Data.Segmentation;
using Skein.Data.Segmentation.Layouts;
using Skein.Data.Tests.Images;
using SkiaSharp;

namespace Skein.Data.Tests.Segmentation;

public sealed class MaskedImagesTests : IDisposable
{
    private const int Side = 32, Red = MaskLabels.Color | 0xFF0000, Blue = MaskLabels.Color | 0xFF;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-masks-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("images/#.jpg", "masks/#.png")]
    [InlineData("#.png", "#_mask.png")]
    [InlineData("label_#.jpg", "label_#_mask.png")]
    [InlineData("images/a #.JPG", "images/a #_mask.png")]
    [InlineData("imagesTr/liver_#.nii.gz", "labelsTr/liver_#.nii.gz")]
    [InlineData("imagesTr/case_#_0000.nii.gz", "labelsTr/case_#.nii")]
    [InlineData("road_segmentation/Images/p#/0.png", "road_segmentation/Ground Truth/p#/0_gt.png")]
    [InlineData("JPEGImages/#.jpg", "SegmentationClass/#.png")]
    [InlineData("train/#.jpg", "train_masks/#_mask.png")]
    [InlineData("case#/imaging.nii.gz", "case#/segmentation.nii.gz")]
    [InlineData("images/face_mask_#.png", "masks/face_mask_#.png")]
    [InlineData("images/裂缝#.png", "labels/裂缝#.png")]
    public void Each_image_finds_its_mask(string image, string mask)
    {
        string[] numbers = ["1", "2", "12"];
        (string Image, string Mask)[] pairs = [.. numbers.Select(n => (PathOf(image.Replace("#", n)), PathOf(mask.Replace("#", n))))];
        foreach (string file in pairs.SelectMany(static pair => new[] { pair.Image, pair.Mask }))
        {
            TestImages.Save(file, []);
            TestImages.Save(Path.Join(Path.GetDirectoryName(file), $"._{Path.GetFileName(file)}"), []);
        }

        MaskedImage[] found = MaskedImages.ListScored(folder, skipBad: false, static notice => Assert.Fail(notice.Text));

        Assert.Equal(pairs, found.Select(static one => (one.Image.Path, one.Masks.Single().Path)));
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public void The_validation_folder_of_AMOS_is_held_out_or_named(bool isNewRun)
    {
        string[] names = ["imagesTr/1", "labelsTr/1", "imagesVa/2", "labelsVa/2"];
        foreach (string name in names) TestImages.Save(PathOf($"{name}.nii"), []);
        List<Notice> notices = [];

        var sides = MaskedImages.List(folder, new() { HoldsOutVaFolders = () => isNewRun }, notices).Sides;

        Assert.Equal(isNewRun ? (1, 1) : (2, 0), (sides.Training.Length, sides.Validation.Length));
        Assert.Contains("imagesVa", Assert.Single(notices).Text, StringComparison.Ordinal);
    }

    [Fact]
    public void Test_images_are_scored_only_if_they_have_masks()
    {
        foreach (string name in new[] { "imagesTr/1.nii", "labelsTr/1.nii", "imagesTs/2.nii" }) TestImages.Save(PathOf(name), []);
        Assert.Empty(MaskedImages.List(folder, new(), []).Sides.Test);

        TestImages.Save(PathOf("labelsTs/2.nii"), []);
        Assert.Equal(PathOf("imagesTs/2.nii"), MaskedImages.List(folder, new(), []).Sides.Test.Single().Image.Path);
    }

    [Theory]
    [InlineData(new[] { 0, 255 }, "background 255", new byte[] { 0, 1 })]
    [InlineData(new[] { 4, 0, 1 }, "background 1 4", new byte[] { 2, 0, 1 })]
    [InlineData(new[] { 0, 128, 255 }, "background 128 255", new byte[] { 0, 1, 2 })]
    [InlineData(new[] { 0, 1, 255 }, "background 1", new byte[] { 0, 1, MaskClasses.Ignored })]
    [InlineData(new[] { 255, 255, Red, Blue }, "background #0000ff #ff0000", new byte[] { 0, 0, 2, 1 })]
    public void Values_and_colors_become_classes(int[] values, string labels, byte[] indices)
    {
        Write((_, x) => values[x % values.Length]);
        PreparedSegmentation data = Prepare();

        Assert.Equal(labels.Split(' '), data.Spec.Classes.Labels);
        Assert.Equal(indices, data.Scored[0].ReadClasses(data.Spec.Classes)[..values.Length]);
    }

    [Fact]
    public void Masks_with_ones_with_255_and_with_nothing_have_one_class()
    {
        int[] marks = [0, 1, 255];
        Write((image, x) => x < 8 ? marks[image % 3] : 0);
        PreparedSegmentation data = Prepare();

        IEnumerable<byte> classes = data.Sides.Training.Concat(data.Scored).SelectMany(image => image.ReadClasses(data.Spec.Classes));
        Assert.Equal(4 * 8 * Side, classes.Sum(static index => index));
    }

    [Theory]
    [InlineData(70)]
    [InlineData(100)]
    public void The_noise_of_a_jpeg_mask_is_no_class(int quality)
    {
        Write(static (_, _) => 0);
        byte[] png = TestImages.Encode(Side, Side, static (y, x) => TestImages.Gray((x * x) + (y * y) < 500 ? 255 : 0));
        using var disc = SKBitmap.Decode(png);
        using SKData jpeg = disc.Encode(SKEncodedImageFormat.Jpeg, quality);
        File.Delete(PathOf("masks/5.png"));
        TestImages.Save(PathOf("masks/5.jpg"), jpeg.ToArray());

        byte[] classes = new MaskFolder(folder, new(static _ => { })).Images[5].ReadClasses(Prepare().Spec.Classes);

        Assert.Equal(disc.Pixels.Select(static color => (byte)(color.Red / 255)), classes);
    }

    [Theory]
    [InlineData("""{"labels": {"0": "background", "1": "liver", "255": "tumor"}}""")]
    [InlineData("\uFEFF" + """{"labels": {"background": 0, "tumor": "#FFFFFF", "liver": 1, "both": [1, 255],}}""")]
    public void The_dataset_names_its_classes(string json)
    {
        Write(static (_, x) => x < 2 ? x : 255);
        File.WriteAllText(PathOf("dataset.json"), json);

        Assert.Equal(["background", "liver", "tumor"], Prepare().Spec.Classes.Labels);
    }

    [Theory]
    [InlineData("missing", "images/3.png")]
    [InlineData("smaller", "masks/3.png")]
    [InlineData("damaged", "masks/3.png")]
    public void A_bad_mask_is_named_or_skipped(string defect, string named)
    {
        Write(static (_, x) => x % 2);
        string mask = PathOf("masks/3.png");
        if (defect == "missing") File.Delete(mask);
        else TestImages.Save(mask, defect == "damaged" ? [1, 2, 3] : TestImages.Encode(Side, Side - 1, static (_, _) => SKColors.Black));

        Assert.Contains(PathOf(named), Assert.Throws<InvalidDataException>(Prepare).Message);
        var skipped = PreparedSegmentation.Open(folder, new() { SkipBadImages = true }, initial: null);
        Assert.Equal(5, skipped.Sides.Training.Length + skipped.Scored.Length);
    }

    [Theory]
    [InlineData("images", "images")]
    [InlineData("images", "masks")]
    [InlineData("images/3.png", "masks")]
    [InlineData("", "")]
    [Trait("Tier", "Full")]
    public void Predictions_replace_no_image_and_no_true_mask(string input, string output)
    {
        Write(static (_, x) => x % 2);
        using var predictor = new SegmentationPredictor(Prepare().Spec, static pixels => new float[2 * pixels.Length]);

        Assert.Throws<ArgumentException>(() => predictor.Predict(PathOf(input), PathOf(output)));
        Assert.Equal(6, predictor.Predict(PathOf("images"), PathOf("found")));
        Assert.Equal(6, predictor.Predict(PathOf("images"), PathOf("found")));
    }

    [Fact]
    public void Each_class_is_averaged_over_the_volumes_that_have_it_or_are_said_to()
    {
        var overlap = new MaskOverlap(["background", "a", "b"]);
        overlap.Add([1, 1, 1, 0, 2, MaskClasses.Ignored], [1, 1, 0, 1, 2, 2]);
        overlap.Add([0, 0], [0, 1]);
        overlap.Add([0, 0], [0, 0]);

        var score = overlap.ToScore("volumes");

        Assert.Equal(["dice", "iou", "dice_a", "dice_b", "iou_a", "iou_b"], score.Metrics.Keys);
        Assert.Equal([2 / 3.0, 0.625, 1 / 3.0, 1, 0.25, 1], score.Metrics.Values, static (a, b) => Math.Abs(a - b) < 1e-12);
        Assert.Equal(((3 / 5.0) + (1 / 5.0)) / 2, score.BaselineMetrics!["iou"], 12);
        Assert.Equal(3, score.Rows);
    }

    [Fact]
    public void Marking_every_pixel_of_empty_masks_scores_zero()
    {
        var overlap = new MaskOverlap(["background", "a"]);
        overlap.Add([0, 0], [0, 0]);

        var score = overlap.ToScore("volumes");

        Assert.Equal((1, 0), (score.Metrics["dice"], score.BaselineMetrics!["dice"]));
    }

    [Theory]
    [InlineData(255, "{}")]
    [InlineData(2, """{"labels": {"ignore": 2}}""")]
    [Trait("Tier", "Full")]
    public void Retraining_makes_no_class_of_unlabeled_pixels(int unlabeled, string json)
    {
        Write(static (_, x) => x % 2);
        SegmenterSpec initial = Prepare().Spec;
        Write((_, x) => x < 2 ? x : unlabeled);
        File.WriteAllText(PathOf("dataset.json"), json);

        MaskClasses classes = PreparedSegmentation.Open(folder, new(), initial).Spec.Classes;

        Assert.Equal([0, 1], classes.Values);
        Assert.Equal(unlabeled, classes.IgnoredValue);
    }

    [Theory]
    [InlineData(255, 128, "{}", "no value above 3")]
    [InlineData(1, null, """{"labels": {"liver": 0}}""", "'liver' the value 0")]
    [InlineData(1, null, """{"labels": {"2": "ignore", "3": "ignore"}}""", "only one value")]
    public void Masks_that_a_model_would_misread_are_refused(int value, int? threshold, string json, string message)
    {
        Write(static (_, x) => x % 4);
        SegmenterSpec initial = Prepare().Spec with { Classes = new(["background", "liver"], [0, value]) { Threshold = threshold } };
        File.WriteAllText(PathOf("dataset.json"), json);

        Assert.Contains(message, Assert.Throws<InvalidDataException>(() => PreparedSegmentation.Open(folder, new(), initial)).Message);
    }

    [Fact]
    public void Names_of_palette_indices_get_a_note()
    {
        Write(static (_, x) => x % 2 * Red);
        File.WriteAllText(PathOf("dataset.json"), """{"labels": {"background": 0, "crack": 1}}""");

        Assert.Contains(Prepare().Notices, static notice => notice.Text.Contains("like \"#ff0000\"", StringComparison.Ordinal));
    }

    private string PathOf(string name) => Path.GetFullPath(Path.Join(folder, name));

    private PreparedSegmentation Prepare() => PreparedSegmentation.Open(folder, new(), initial: null);

    /// <summary>Writes six noisy images, whose masks have a value for each image and column.</summary>
    private void Write(Func<int, int, int> valueOf)
    {
        var random = new Random(1);
        for (int image = 0; image < 6; image++)
        {
            TestImages.Save(PathOf($"images/{image}.png"), TestImages.Encode(Side, Side, (_, _) => TestImages.Gray(random.Next(256))));
            TestImages.Save(PathOf($"masks/{image}.png"), TestImages.Encode(Side, Side, (_, x) => ToColor(valueOf(image, x))));
        }

        static SKColor ToColor(int value) => value <= 255 ? TestImages.Gray(value) : new SKColor((uint)value).WithAlpha(255);
    }
}
