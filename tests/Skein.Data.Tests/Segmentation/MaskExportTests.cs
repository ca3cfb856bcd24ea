using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Data.Migrations;
using Skein.Data.Segmentation;
using Skein.Data.Segmentation.Layouts;
using Skein.Data.Tests.Images;
using Skein.TestKit;

namespace Skein.Data.Tests.Segmentation;

/// <summary>Folders of masks as labeling tools and archives export them.</summary>
public sealed class MaskExportTests : IDisposable
{
    private const int Side = 16, Height = 37, Width = 53, Pink = MaskLabels.Color | 0xFA3253;

    private readonly ScanFolder folder = new();
    private readonly Random random = new(1);

    public void Dispose() => folder.Dispose();

    [Theory]
    [InlineData("train", "val", "#")]
    [InlineData("default", "Validation", "\"#\"")]
    [InlineData("trainval", "val", "/data/JPEGImages/#.png /data/SegmentationClass/#.png")]
    public void Lists_give_the_splits_and_the_label_map_the_names(string training, string validation, string line)
    {
        for (int at = 0; at < 6; at++)
        {
            SaveImage($"JPEGImages/{at}.png");
            SaveMask($"SegmentationClass/{at}.png", Pink);
            SaveMask($"SegmentationObject/{at}.png", 1);
        }

        SaveList($"ImageSets/Segmentation/{training}.txt", "0134");
        SaveList($"ImageSets/Segmentation/{validation}.txt", "12");
        SaveList("ImageSets/Main/val.txt", "0");
        SaveText("labelmap.txt", "# label:color_rgb:parts:actions\nbackground:0,0,0::\nroad: crack:250,50,83::\ntag:::\n");
        PreparedSegmentation released = Prepare(rules: 6);
        SaveImage("JPEGImages/unlabeled.png");

        PreparedSegmentation data = Prepare();

        Assert.Equal(("034", "12"), (JoinNames(data.Sides.Training), JoinNames(data.Scored)));
        Assert.Equal(["background", "road: crack"], data.Spec.Classes.Labels);
        Assert.Equal(6 + 3 + 1, ArchiveExportTests.CountUnused(data.Notices));
        Assert.Equal((5, "#fa3253"), (released.Sides.Training.Length, released.Spec.Classes.Labels[1]));
        SaveList("ImageSets/Segmentation/test.txt", "9");
        Assert.Contains("is missing", Refuse());

        void SaveList(string name, string images) => SaveText(name, string.Join("\r\n", images.Select(one => line.Replace('#', one))));
    }

    [Fact]
    public void The_class_tables_of_Roboflow_give_the_names_and_must_agree()
    {
        foreach (string name in (string[])["train/a", "train/b", "valid/c"])
        {
            SaveImage($"{name}_jpg.rf.1f.png");
            SaveMask($"{name}_jpg.rf.1f_mask.png", 2);
            SaveText($"{name[..^1]}_classes.csv", "Pixel Value, Class\n0, background\n1, rust\n2, crack");
        }

        Assert.Equal(["background", "crack"], Prepare().Spec.Classes.Labels);
        SaveText("valid/_classes.csv", "Pixel Value;Class\n1;crack\n2;rust");
        Assert.Contains("gives 'crack' the value 1", Refuse());
    }

    [Theory]
    [InlineData("masks/PAT#.nii")]
    [InlineData("masks/PAT#/ST1/SE2.nii")]
    public void A_mask_finds_its_series_in_an_archive_and_only_damaged_scans_are_skipped(string mask)
    {
        string images = Path.Join(folder.Root, "images");
        TestArchive.Write(images, patients: 3);
        byte[] marks = [.. Enumerable.Range(0, Side * Side * TestArchive.Slices).Select(static at => (byte)(at / 8 % 2))];
        foreach (char patient in "012") folder.Save(mask.Replace('#', patient), TestNifti.Encode([Side, Side, TestArchive.Slices], marks));

        PreparedSegmentation data = Prepare();
        folder.Save("images/damaged.nii", [1, 2, 3]);
        using var predictor = new SegmentationPredictor(data.Spec, static pixels => new float[2 * pixels.Length / 5]);

        Assert.Equal("SE2SE2SE2", JoinNames([.. data.Sides.Training, .. data.Scored]));
        Assert.Equal((3 * 6) + 1, ArchiveExportTests.CountUnused(data.Notices));
        Assert.Equal(3 * 5, predictor.Predict(images, Path.Join(folder.Root, "found"), new() { Table = new() { SkipBadRows = true } }));
    }

    // The expected values are those of decode(merge(frPyObjects(polygons, 37, 53))) in pycocotools 2.0.11, column by column.
    [Fact]
    public void Polygons_mark_the_pixels_of_pycocotools()
    {
        long state = 1;
        int[] steps = [1, 50, 100];
        byte[] masks = [.. Enumerable.Range(0, 500).Select(CreateObject).SelectMany(Draw)];

        Assert.Equal((291462, "6A83BA49540EFA60"), (masks.Sum(static one => one), Convert.ToHexString(SHA256.HashData(masks))[..16]));

        string CreateObject(int at) =>
            JsonSerializer.Serialize(Enumerable.Range(0, 1 + (at % 2)).Select(_ => CreatePolygon(steps[at % 3])));

        double[] CreatePolygon(int step) =>
            [.. Enumerable.Range(0, 2 * (3 + Next(6))).Select(_ => ((Next(7000) / step * step) - 800) / 100.0)];

        int Next(int limit) => (int)((state = state * 48271 % int.MaxValue) % limit);
    }

    [Fact]
    public void Run_lengths_that_pycocotools_has_packed_give_their_disc()
    {
        var disc = Enumerable.Range(0, Height * Width).Select(static at => double.Hypot((at % Height) - 20, (at / Height) - 30) < 7.05);

        Assert.Equal(disc, Draw("""{"size": [37, 53], "counts": "Wk01Q16L2N2N2O000O20N10001N2N2N4Jj`0"}""").Select(static one => one == 1));
    }

    [Fact]
    public void Coco_files_give_masks_whose_classes_match_by_name()
    {
        SaveCoco("train", organ: 1);
        SaveCoco("valid", organ: 2);

        PreparedSegmentation data = Prepare();
        MaskedImage[] alone = MaskedImages.ListScored(Path.Join(folder.Root, "valid"), skipBad: false, static _ => { }, data.Spec);

        Assert.Equal(["background", "organ", "lesion"], data.Spec.Classes.Labels);
        Assert.True(data.HasValidationFiles);
        Assert.All([data.Sides.Training[0], data.Scored[0], alone[0]], image =>
            Assert.Equal([1, 2, 2, 1, 0], image.ReadClasses(data.Spec.Classes)[..5]));
    }

    [Fact]
    public void Lists_split_a_coco_file()
    {
        foreach (char name in "abc") SaveImage($"{name}.png");
        string images = JsonSerializer.Serialize("abc".Select(static name => new { id = name, file_name = $"{name}.png" }));
        SaveText("instances.json", $$"""{"categories": [], "images": {{images}}}""");
        SaveText("train.txt", "a.png");
        SaveText("val.txt", "b.png");
        List<Notice> notices = [];

        var sides = MaskedImages.List(folder.Root, new() { Rules = DataRuleSet.Latest }, notices).Sides.EnsureScored();

        Assert.Equal(("a", "b", 1), (JoinNames(sides.Training), JoinNames(sides.Test), ArchiveExportTests.CountUnused(notices)));
    }

    [Theory]
    [InlineData("a", "ends like several images")]
    [InlineData("absent", "is missing")]
    public void No_private_image_decides_what_a_list_means_for_another(string line, string refusal)
    {
        foreach (string name in (string[])["a", "more/a"])
        {
            SaveImage($"images/{name}.png");
            SaveMask($"masks/{name}.png", 1);
        }

        SaveText("train.txt", line);
        var task = new ImageTask { Rules = DataRuleSet.Latest };
        Assert.NotEmpty(MaskedImages.List(folder.Root, task, []).Sides.Training);

        var error = Assert.Throws<InvalidDataException>(() => MaskedImages.List(folder.Root, task with { IsolatesImages = true }, []));
        Assert.Contains(refusal, error.Message);
    }

    [Theory]
    [InlineData("[]", "annotation 7 has no polygon")]
    [InlineData("[[0, 0, 1e9, 0, 5, 5]]", "annotation 7 is invalid")]
    [InlineData("[[0, 0, 1]]", "annotation 7 is invalid")]
    [InlineData("""{"counts": [3, 4000000000]}""", "annotation 7 is invalid")]
    public void A_bad_polygon_is_named(string lesion, string message)
    {
        SaveCoco("train", organ: 1, lesion);

        Assert.Contains(message, Refuse());
    }

    private static byte[] Draw(string segmentation)
    {
        using var json = JsonDocument.Parse(segmentation);
        var mask = new byte[Height * Width];
        foreach ((int start, int end) in new CocoShape(Height, Width).ListRuns(json.RootElement)) mask.AsSpan(start..end).Fill(1);
        return mask;
    }

    private static string JoinNames(MaskedImage[] images) =>
        string.Concat(images.Select(static one => Path.GetFileNameWithoutExtension(one.Image.Path)).Order());

    private PreparedSegmentation Prepare(int rules = DataRuleSet.LatestVersion) =>
        PreparedSegmentation.Open(folder.Root, new() { Rules = new(rules) }, initial: null);

    private string Refuse() => Assert.Throws<InvalidDataException>(() => Prepare()).Message;

    private void SaveText(string name, string text) => folder.Save(name, Encoding.UTF8.GetBytes($"\uFEFF{text}"));

    private void SaveImage(string name) => folder.Save(name, TestImages.Encode(Side, Side, (_, _) => TestImages.Gray(random.Next(256))));

    private void SaveMask(string name, int value) =>
        folder.Save(name, MaskLabels.EncodePng([.. Enumerable.Range(0, Side * Side).Select(at => at / 8 % 2 * value)], Side, Side));

    private void SaveCoco(string split, int organ, string lesion = "[[1, 0, 3, 0, 3, 9, 1, 9]]")
    {
        string[] names = organ == 1 ? ["organ", "lesion"] : ["lesion", "organ"];
        SaveImage($"{split}/a.png");
        SaveText($"{split}/_annotations.coco.json", $$$"""
            {"categories": [{"id": 1, "name": "{{{names[0]}}}"}, {"id": 2, "name": "{{{names[1]}}}"}],
             "images": [{"id": 0, "file_name": "a.png", "height": 16, "width": 16}],
             "annotations": [{"id": 7, "image_id": 0, "category_id": {{{3 - organ}}}, "segmentation": {{{lesion}}}},
               {"id": 8, "image_id": 0, "category_id": {{{organ}}}, "iscrowd": 1, "segmentation": {"counts": [0, 64, 192]}}]}
            """);
    }
}
