using System.Numerics;
using Skein.Core.Notices;
using Skein.Core.Numerics;
using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Data.Migrations;
using Skein.Data.Schemas;
using Skein.Data.Segmentation;
using Skein.Data.Storage;
using Skein.Data.Tests.Images;
using Skein.Preprocessing.Images;
using Skein.TestKit;
using Skein.Workloads.Images;
using Skein.Workloads.Segmentation;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>A mask lands on the same anatomy, however a file orders, turns or frames its voxels.</summary>
public sealed class ScanGeometryTests : IDisposable
{
    private const string Supine = @"1\0\0\0\1\0", Prone = @"-1\0\0\0\-1\0";
    private const int Side = 8;

    private static readonly ImageTask Latest = new() { Rules = DataRuleSet.Latest, PixelRange = "0:255" };

    private readonly string folder = Directory.CreateTempSubdirectory("skein-geometry-").FullName;

    private string Data => $"{folder}/data";

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Duration", "Long")]
    public async Task All_48_axis_orders_of_every_format_agree_with_nibabel_and_pydicom()
    {
        string? python = await Python.FindAsync("nibabel", "pydicom", "PIL");
        Assert.SkipWhen(python is null, "no python3 on PATH has nibabel, pydicom and Pillow (.ci/install installs Debian's)");
        await RunOracleAsync("write");
        // The phantom's 13×6 pixels need both tiles and padding.
        var input = new ImagePreprocessing(new(Side, Side, 1) { Range = new(0, 255) }, [0], [1]);
        var spec = new SegmenterSpec(input, new(["0", "1", "2", "3", "4"], [0, 1, 2, 3, 4]), Neighbors: 1)
        {
            Grid = new(SlicePlane.Axial, KeepsScale: true, Spacing: 2),
        };
        using var predictor = new SegmentationPredictor(spec, tiles => [.. tiles.Chunk(spec.Stack.Length).SelectMany(LabelTile)]);

        predictor.Predict($"{Data}/images", $"{folder}/found");
        var prepared = PreparedSegmentation.Open(Data, Latest, spec);

        await RunOracleAsync("check");
        Assert.Equal(1, predictor.Score(Data).Metrics["dice"]);
        Assert.Empty(ListWarnings(prepared));
        using var store = new SliceStore([.. prepared.Sides.Training, .. prepared.Scored], spec);
        Assert.Equal(4 * 48, store.Images.Length);
        Assert.All(Enumerable.Range(0, store.Images.Length), image => CheckFirstSlice(store, image));

        async Task RunOracleAsync(string action)
        {
            var run = await Python.RunAsync(python, Repository.PathOf("tests/Skein.Cli.Tests/Masks/axis_orders.py"), action, folder);
            Assert.True(run.ExitCode == 0, run.Errors);
        }

        static IEnumerable<float> LabelTile(byte[] tile)
        {
            byte[][] pixels = [.. tile.Chunk(3)];
            Assert.Equal((1, 13), (pixels[Side + 1][1] - pixels[Side][1], pixels[2 * Side][1] - pixels[Side][1]));
            Assert.True(pixels[0][2] > pixels[0][0]);
            return from label in Enumerable.Range(0, 5) from pixel in pixels select pixel[1] % 5 == label ? 1f : 0;
        }

        static void CheckFirstSlice(SliceStore store, int image)
        {
            var pixels = new byte[Side * 13 * 3];
            var mask = new byte[2 * Side * 2 * 13];
            store.Read(image, 0, pixels, mask);
            Assert.Equal(Enumerable.Range(0, 6 * 13), pixels.Chunk(3).Take(13..^13).Select(static pixel => (int)pixel[1]));
            IEnumerable<byte> expected =
                from y in Enumerable.Range(-2, 2 * Side)
                from x in Enumerable.Range(0, 2 * 13)
                select y is < 0 or >= 2 * 6 ? MaskClasses.Ignored : (byte)(((y / 2 * 13) + (x / 2)) % 5);
            Assert.Equal(expected, mask);
        }
    }

    [Theory]
    [InlineData(null, false)]
    [InlineData("shift", false)]
    [InlineData("flip", true)]
    public void Training_mirrors_scans_only_on_request(string? augment, bool mirrors)
    {
        using var scope = NewDisposeScope();
        for (int number = 0; number < 10; number++) WriteSeries(number, number % 2 == 0 ? Supine : Prone);
        var options = new TaskOptions { Data = Data, Augment = augment };
        var prepared = PreparedSegmentation.Open(Data, ImageSettings.Of(options), initial: null);
        using var training = (SegmentationDataset)new SegmentationData(prepared, options).Load("").Train;

        (Tensor images, Tensor masks) = training.ForEpoch(1, 1).Gather([.. Enumerable.Range(0, training.Count)], CPU);

        Assert.All([images.select(1, 2), masks.eq(1).to(float32)], patches =>
        {
            Tensor halves = patches.reshape(-1, Side, 2, Side / 2).mean([1, 3]);
            Tensor rise = halves.select(1, 1) - halves.select(1, 0);
            Assert.Equal(mirrors, rise.gt(0.5).any().item<bool>());
        });
    }

    [Fact]
    public void A_random_crop_is_centered_and_padded_and_keeps_each_pixel_with_its_class()
    {
        const int Height = 10;
        HashSet<int> areas = [];
        for (int seed = 0; seed < 40; seed++)
        {
            var random = new SplitMix64(seed, 0);
            byte[] classes = [.. Enumerable.Range(0, Height * Side).Select(static at => (byte)at)];
            float[] values = [.. classes.SelectMany(static at => new float[] { at / Side, at % Side })];

            RandomCrop.Apply(values, classes, new(Height, Side, 2), ref random);

            byte[] kept = Array.FindAll(classes, static label => label != MaskClasses.Ignored);
            IEnumerable<float> expected =
                from y in Center(kept[0] / Side, kept[^1] / Side, Height)
                from x in Center(kept[0] % Side, kept[^1] % Side, Side)
                from value in new float[] { y, x }
                select value;
            Assert.Equal(expected, values);
            Assert.All(kept, label => Assert.Equal(label % Side, values[(2 * Array.IndexOf(classes, label)) + 1]));
            areas.Add(kept.Length);
        }

        Assert.Contains(Height * Side, areas);
        Assert.InRange(areas.Min(), Height * Side / 4, 2 * Height * Side / 3);

        static IEnumerable<int> Center(int first, int last, int side) =>
            Enumerable.Range(first - ((side - (last - first + 1)) / 2), side).Select(at => Math.Clamp(at, first, last));
    }

    [Theory]
    [InlineData(512, 512, 0.75f, 0.75f, 128, 128)]
    [InlineData(200, 240, 0.75f, 0.75f, 50, 60)]
    [InlineData(100, 600, 3, 1, 100, 200)]
    [InlineData(512, 256, 1000, 1000, 128, 64)]
    public void Slices_get_the_spacing_of_the_model_if_theirs_is_plausible(
        int height, int width, float down, float across, int rows, int columns)
    {
        var grid = new SliceGrid(SlicePlane.Axial, KeepsScale: true, Spacing: 3);
        ScanTransform transform = grid.Plan(new([width, height, 1]), new Vector2(across, down), (128, 128));
        Assert.Equal(((rows, columns), down == 1000), (transform.Box.Content, transform.GuessesScale));
    }

    [Theory]
    [InlineData(768, 1, true)]
    [InlineData(192, 1, true)]
    [InlineData(400, 1, false)]
    [InlineData(192, 0.9f, false)]
    public void One_millimeter_is_doubted_if_it_gives_an_unusual_size(int side, float millimeters, bool isDoubted)
    {
        var grid = new SliceGrid(SlicePlane.Axial, KeepsScale: true, Spacing: 3);
        var spacing = new Vector2(millimeters);
        Assert.Equal(isDoubted, grid.DoubtsSpacing(spacing, grid.Plan(new([side, side, 1]), spacing, (128, 128))));
    }

    [Theory]
    [InlineData(6, "slices…2|orientation…3|stretches…4")]
    [InlineData(7, "slices…2")]
    public void Training_and_prediction_name_the_scans_that_a_model_distorts(int rules, string expected)
    {
        for (int number = 0; number < 10; number++)
        {
            WriteSeries(number, number == 3 ? Prone : Supine, number == 2 ? [0, 1, 2, 4, 6] : null, height: number == 4 ? 4 : Side);
        }

        var prepared = PreparedSegmentation.Open(Data, Latest with { Rules = new(rules) }, initial: null);
        SegmenterSpec stored = SegmentationTask.SpecOf(SegmentationTask.Describe(prepared.Spec));
        using var predictor = new SegmentationPredictor(stored, static pixels => new float[pixels.Length / 5 * 2]);
        List<string> predicted = [];
        predictor.Predict($"{Data}/images", $"{folder}/found", new() { Notice = predicted.Add });

        Assert.Equal(rules == 7 ? new(SlicePlane.Axial, true, 1) : new(SlicePlane.Axial), stored.Grid);
        Assert.Equal(stored.Grid, DataSchema.Parse(MaskSchema.Describe(stored, patch: null).ToJson(), "the draft").Masks!.Grid);
        Assert.All([ListWarnings(prepared), [.. predicted]], warnings =>
        {
            string[] names = expected.Replace("…", "…series", StringComparison.Ordinal).Split('|');
            Assert.Equal(names.Length, warnings.Length);
            Assert.All(names.Zip(warnings), static pair => MessageAssert.Names(pair.First, pair.Second));
        });
    }

    [Fact]
    public void A_series_with_a_gap_is_refused_unless_it_is_skipped_or_a_stored_run_has_it()
    {
        for (int number = 0; number < 10; number++) WriteSeries(number, Supine, number == 2 ? [0, 1, 4, 5] : null);

        MessageAssert.Names("missing…series2", Assert.Throws<InvalidDataException>(() => Count(Latest)).Message);
        Assert.Equal(9, Count(Latest with { SkipBadImages = true }));
        Assert.Equal(10, Count(Latest with { ChecksGeometry = static () => false }));

        int Count(ImageTask task) => PreparedSegmentation.Open(Data, task, initial: null).Sides.Join().Length;
    }

    [Theory]
    [InlineData(6)]
    [InlineData(7)]
    public void A_classifier_turns_prone_slices_or_warns_of_them(int rules)
    {
        WriteSeries(0, Supine);
        WriteSeries(1, Prone);
        ImageEntry[] slices = [.. ImageSet.Open($"{Data}/images")];
        ImageShape fitted = ImageInput.ChooseShape(slices, [], "data", Latest with { Rules = new(rules) }, []) with { Channels = 1 };
        ImageShape stored = ImagePreprocessing.FromJson(new ImagePreprocessing(fitted, [0], [1]).ToJson()).Shape;
        var pixels = new byte[stored.Length];

        slices[^1].Decode(stored, pixels);

        Assert.Equal(rules == 7, pixels[0] > pixels[^1]);
        Assert.Equal(rules == 7, ScanWarnings.DescribeUnturned(slices, stored, ReadingGroup.Alone) is []);
    }

    private static string[] ListWarnings(PreparedSegmentation data) =>
        [.. data.Notices.Where(static notice => notice.Kind == NoticeCode.ImageGeometry).Select(static notice => notice.Text)];

    /// <summary>Writes slices in which the patient's right half is bright and marked.</summary>
    private void WriteSeries(int number, string orientation, int[]? positions = null, int height = Side)
    {
        int[] mask = [.. Enumerable.Range(0, height * Side).Select(static at => at % Side < Side / 2 ? 1 : 0)];
        if (orientation == Prone) Array.Reverse(mask);
        foreach (int position in positions ?? [0, 1, 2])
        {
            var file = new TestDicom(height, Side, Array.ConvertAll(mask, label => (200 * label) + number))
            {
                [TestDicom.PatientId] = $"{number}",
                [TestDicom.Position] = $@"0\0\{position}",
                [TestDicom.Orientation] = orientation,
                [(uint)DicomTag.PixelSpacing] = @"1\1",
            };
            TestImages.Save($"{Data}/images/series{number}/{position}.dcm", file.Encode());
            TestImages.Save($"{Data}/masks/series{number}/{position}.png", MaskLabels.EncodePng(mask, height, Side));
        }
    }
}
