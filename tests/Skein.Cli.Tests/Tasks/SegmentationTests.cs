using System.Buffers.Binary;
using System.Text.Json;
using Skein.Collectives;
using Skein.Data.Schemas;
using Skein.Data.Segmentation;
using Skein.Data.Storage;
using Skein.Data.Tests.Images;
using Skein.Preprocessing.Images;
using Skein.TestKit;
using Skein.Workloads;
using Skein.Workloads.Images;
using Skein.Workloads.Recovery;
using Skein.Workloads.Segmentation;
using Skein.Workloads.Tasks;
using SkiaSharp;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

public sealed class SegmentationTests : IDisposable
{
    private const int NiftiHeader = 352;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-segmentation-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    /// <summary>Writes noisy photos of about 16×16 pixels with a red square each, and their masks; every sixth is empty.</summary>
    internal static string WriteSquares(string folder, int images, int maskValue = 255)
    {
        var random = new Random(1);
        string data = Path.Combine(folder, "squares");
        for (int image = 0; image < images; image++)
        {
            int width = 16 + (image % 3);
            SKRectI square = image % 6 == 5 ? default : SKRectI.Create(random.Next(9), random.Next(9), 7, 7);
            TestImages.Save($"{data}/images/{image}.png", TestImages.Encode(16, width, (y, x) => Paint(square.Contains(x, y))));
            TestImages.Save($"{data}/masks/{image}.png", TestImages.Encode(16, width, (y, x) => Mark(square.Contains(x, y))));
        }

        return data;

        SKColor Paint(bool isInside) => new((byte)(random.Next(80) + (isInside ? 170 : 0)), (byte)random.Next(80), 40);

        SKColor Mark(bool isInside) => TestImages.Gray(isInside ? maskValue : 0);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task The_reported_dice_is_that_of_the_written_volumes()
    {
        for (int volume = 0; volume < 10; volume++) WriteVolume(volume, volume < 8 ? "Tr" : "Ts");
        TrainSummary summary = await NewTaskTests.TrainAsync(
            new() { Workload = PathOf("data"), Task = "segmentation", Epochs = 20, RunDirectory = PathOf("run") });
        await NewTaskTests.JsonAsync("predict", PathOf("run"), PathOf("data/imagesTs"), "--output", PathOf("found"));
        JsonElement evaluated = await NewTaskTests.JsonAsync("evaluate", PathOf("run"), PathOf("data"));

        double dice = (Compare("8.nii") + Compare("9.nii")) / 2;
        Assert.InRange(dice, 0.8, 1);
        Assert.Equal((2, "volumes"), (summary.TestRows, summary.TestUnit));
        Assert.Equal(dice, summary.TestMetrics!["dice"], 1e-9);
        Assert.Equal(dice, evaluated.GetProperty("metrics").GetProperty("dice").GetDouble(), 1e-9);

        double Compare(string name)
        {
            byte[] truth = File.ReadAllBytes(PathOf($"data/labelsTs/{name}"));
            byte[] found = File.ReadAllBytes(PathOf($"found/{name}"));
            Assert.Equal(truth[40..48], found[40..48]);
            Assert.Equal(truth[80..92], found[80..92]);
            (byte True, byte Found)[] voxels = [.. truth.Zip(found).Skip(NiftiHeader)];
            return 2.0 * voxels.Count(static voxel => voxel == (3, 3)) / voxels.Sum(static voxel => (voxel.True + voxel.Found) / 3);
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Retraining_adds_the_class_of_a_new_mask_value()
    {
        var job = new JobSpec { Workload = WriteSquares(folder, 10, 5), Task = "segmentation", MaxSteps = 1, RunDirectory = PathOf("run") };
        await NewTaskTests.TrainAsync(job);
        WriteSquares(folder, 10, maskValue: 2);

        TrainSummary again = await NewTaskTests.TrainAsync(job with { InitFrom = job.RunDirectory, RunDirectory = PathOf("again") });

        Assert.Equal(["background", "5", "2"], ModelFolder.Describe(again.RunDirectory).Labels);
        Assert.Equal(0, again.InitialMetrics!["dice_2"]);
    }

    [Fact]
    public void Dicom_series_are_split_by_patient_and_each_slice_gets_its_own_mask()
    {
        var random = new Random(1);
        for (int series = 0; series < 15; series++)
        {
            for (int slice = 0; slice < 3; slice++)
            {
                int[] values = [.. Enumerable.Range(0, 64).Select(at => at / 8 == slice ? 900 : random.Next(50))];
                var file = new TestDicom(8, 8, values)
                {
                    [TestDicom.PatientId] = $"p{series % 5}",
                    [TestDicom.Position] = $@"0\0\{(slice + 1) % 3}",
                    [TestDicom.Orientation] = @"1\0\0\0\1\0",
                };
                TestImages.Save(PathOf($"data/images/{series}/IM{slice}"), file.Encode());
                byte[] mask = TestImages.Encode(8, 8, (y, _) => TestImages.Gray(y == slice ? 1 : 0));
                TestImages.Save(PathOf($"data/masks/{series}/IM{slice}.png"), mask);
            }
        }

        var data = PreparedSegmentation.Open(PathOf("data"), new(), initial: null);
        using var predictor = new SegmentationPredictor(data.Spec, static stacks => [.. stacks.Chunk(64 * 5).SelectMany(MarkBright)]);

        Assert.Equal(3, data.Scored.Length);
        Assert.Single(data.Scored.DistinctBy(static one => int.Parse(Path.GetFileName(one.Image.Path), provider: null) % 5));
        Assert.Equal(1, predictor.Score(PathOf("data")).Metrics["dice"]);
        Assert.Equal(3, predictor.Predict(PathOf("data/images/7"), PathOf("found")));
        using SKBitmap expected = SKBitmap.Decode(PathOf("data/masks/7/IM2.png")), found = SKBitmap.Decode(PathOf("found/IM2.png"));
        Assert.Equal(expected.Pixels, found.Pixels);
        Assert.Equal(SlicePlane.Axial, data.Spec.Grid.Plane);
        SegmenterSpec coronal = data.Spec with { Grid = new(SlicePlane.Coronal) };
        var refusal = Assert.Throws<InvalidDataException>(() => PreparedSegmentation.Open(PathOf("data"), new(), coronal));
        Assert.Contains("another plane", refusal.Message, StringComparison.Ordinal);

        static IEnumerable<float> MarkBright(byte[] stack) => [.. new float[64], .. stack.Chunk(5).Select(static pixel => pixel[2] - 128)];
    }

    [Fact]
    public void A_volume_with_thick_coronal_slices_is_resliced_in_the_plane_of_the_model()
    {
        for (int volume = 0; volume < 5; volume++)
        {
            WriteVolume(volume, "Tr");
            Orient($"data/imagesTr/{volume}.nii", rowSpacing: volume == 0 ? 3 : 1);
        }

        var data = PreparedSegmentation.Open(PathOf("data"), new(), initial: null);
        SegmenterSpec stored = SegmentationTask.SpecOf(SegmentationTask.Describe(data.Spec));
        using var predictor = new SegmentationPredictor(stored, stacks => [.. stacks.Chunk(stored.Stack.Length).SelectMany(MarkAhead)]);
        double dice = predictor.Score(PathOf("data")).Metrics["dice"];
        byte[] mask = Predict();
        Assert.All(data.Sides.Training.Concat(data.Scored), static one => Assert.Equal(6, one.Facts.Slices));

        Orient("data/imagesTr/0.nii", rowSpacing: 1);

        Assert.Equal(mask, Predict());
        Assert.Equal(dice, predictor.Score(PathOf("data")).Metrics["dice"]);
        Assert.Equal(SlicePlane.Axial, DataSchema.Parse(MaskSchema.Describe(stored, patch: null).ToJson(), "the draft").Masks!.Grid.Plane);

        // It copies a neighboring slice, so its mask depends on the plane.
        static IEnumerable<float> MarkAhead(byte[] stack) =>
            [.. new float[stack.Length / 5], .. stack.Chunk(5).Select(static pixel => pixel[4] - 128)];

        byte[] Predict()
        {
            predictor.Predict(PathOf("data/imagesTr"), PathOf("found"));
            return File.ReadAllBytes(PathOf("found/0.nii"))[NiftiHeader..];
        }

        void Orient(string name, float rowSpacing)
        {
            const int RowSpacingAt = 84, QformCodeAt = 252;
            byte[] file = File.ReadAllBytes(PathOf(name));
            BinaryPrimitives.WriteSingleLittleEndian(file.AsSpan(RowSpacingAt), rowSpacing);
            file[QformCodeAt] = 1;
            File.WriteAllBytes(PathOf(name), file);
        }
    }

    [Fact]
    public void Ranks_that_divide_slices_on_disk_have_the_batches_of_one_process_in_memory()
    {
        for (int volume = 0; volume < 8; volume++) WriteVolume(volume, "Tr");
        using SegmentationDataset whole = Open(owners: null, memoryBytes: long.MaxValue);
        long[] samples = [.. Enumerable.Range(0, whole.Count)];

        Ranks.Run(3, TransportKind.Tcp, group =>
        {
            using var scope = NewDisposeScope();
            using SegmentationDataset divided = Open(SharedReading.Of(group), memoryBytes: 0);
            using SampleLinks links = FetchedDataset.Serve(divided, group);
            (Tensor features, Tensor masks) = new FetchedDataset(divided, links).ForEpoch(1, 2).Gather(samples, CPU);
            (Tensor Features, Tensor Masks) expected = whole.ForEpoch(1, 2).Gather(samples, CPU);
            group.Barrier();

            Assert.Equal(whole.Count / 3, divided.Owned.Count);
            Assert.True(expected.Features.Equals(features));
            Assert.True(expected.Masks.Equals(masks));
        });

        SegmentationDataset Open(ReadingGroup? owners, long memoryBytes)
        {
            var data = PreparedSegmentation.Open(PathOf("data"), new() { Group = owners ?? ReadingGroup.Alone }, initial: null);
            return new(new(data.Sides.Training, data.Spec, memoryBytes), ImageAugmentation.Flip, patchSide: 8, owners);
        }
    }

    [Fact]
    public void Training_and_prediction_give_the_network_the_same_input()
    {
        using var scope = NewDisposeScope();
        for (int volume = 0; volume < 2; volume++) WriteVolume(volume, "Tr");
        var data = PreparedSegmentation.Open(PathOf("data"), new(), initial: null);
        using var dataset = new SegmentationDataset(new(data.Scored, data.Spec));
        using var identity = nn.Identity();
        float[] seen = [];
        using var predictor = new SegmentationPredictor(data.Spec, pixels => seen = SegmentationTask.Run(identity, data.Spec, pixels));

        float[] trained = [.. dataset.Gather([0, 1, 2, 3, 4, 5], CPU).Features.contiguous().data<float>()];
        CaseReader.Read(data.Scored[0], predictor.Segment);

        Assert.Equal(trained, seen);
    }

    [Fact]
    public void Masks_are_resized_as_in_pytorch()
    {
        using var scope = NewDisposeScope();
        Tensor logits = arange(3 * 8 * 16, float32).square().sin().view(1, 3, 8, 16);
        Tensor resized = nn.functional.interpolate(logits, [19, 11], mode: InterpolationMode.Bilinear, align_corners: false);
        var classes = new byte[19 * 11];

        MaskResize.ToClasses([.. logits.data<float>()], (8, 16), classes, (19, 11));

        Assert.Equal(resized.argmax(1).to(uint8).bytes.ToArray(), classes);
    }

    [Fact]
    public void The_loss_leaves_out_ignored_pixels_and_counts_an_absent_class()
    {
        using var scope = NewDisposeScope();
        Tensor masks = tensor(new byte[] { 1, 0, 0, MaskClasses.Ignored }, [1, 2, 2]);

        float loss = SegmentationLoss.Of(zeros(1, 3, 2, 2), masks).item<float>();

        Assert.Equal((0.75 * Math.Log(3)) + 1 - (((1 / 3.0) + (0.04 / 1.04)) / 2), loss, 1e-6);
    }

    private string PathOf(string name) => Path.Combine(folder, name);

    /// <summary>Writes six slices of its own width, with a bright box whose label is 3.</summary>
    private void WriteVolume(int number, string split)
    {
        var random = new Random(number);
        int[] sides = [13 + (number % 5), 18, 6];
        var box = SKRectI.Create(random.Next(6), random.Next(10), 7, 8);
        IEnumerable<byte> labels =
            from z in Enumerable.Range(0, sides[2])
            from y in Enumerable.Range(0, sides[1])
            from x in Enumerable.Range(0, sides[0])
            select (byte)(z < 4 && box.Contains(x, y) ? 3 : 0);
        IEnumerable<byte> values = labels.Select(label => (byte)((50 * label) + random.Next(80)));
        TestImages.Save(PathOf($"data/images{split}/{number}.nii"), TestNifti.Encode(sides, values));
        TestImages.Save(PathOf($"data/labels{split}/{number}.nii"), TestNifti.Encode(sides, labels));
    }
}
