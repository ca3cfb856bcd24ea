using System.Globalization;
using System.Text.Json;
using Skein.Data.Detection;
using Skein.Edge;
using Skein.Export;
using Skein.Preprocessing.Images;
using Skein.Workloads.Detection;
using Skein.Workloads.Migrations;
using Skein.Workloads.Tasks;
using SkiaSharp;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

public sealed class DetectionTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-detection-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    /// <summary>Writes a YOLO folder of noisy images of 32×32 pixels with a red or a blue square each; every sixth is empty.</summary>
    internal static string WriteSquares(string folder, int images)
    {
        var random = new Random(1);
        string data = Directory.CreateDirectory(Path.Combine(folder, "squares")).FullName;
        File.WriteAllLines(Path.Combine(data, "classes.txt"), ["red", "blue"]);
        for (int image = 0; image < images; image++)
        {
            (int x, int y, int side) = (random.Next(17), random.Next(17), image % 6 == 5 ? 0 : 10 + random.Next(6));
            Save(Path.Combine(data, $"{image}.png"), Draw(32, 32, SKRectI.Create(x, y, side, side), image % 2 == 0, random));
            File.WriteAllText(Path.Combine(data, $"{image}.txt"), side == 0 ? "" : FormattableString.Invariant(
                $"{image % 2} {(x + (side / 2.0)) / 32} {(y + (side / 2.0)) / 32} {side / 32.0} {side / 32.0}"));
        }

        return data;
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    [Trait("Duration", "Long")]
    public async Task A_detector_learns_and_finds_a_box_in_pixels_of_a_larger_image_also_on_the_edge()
    {
        string run = Path.Combine(folder, "run"), onnx = $"{run}.onnx", photo = Path.Combine(folder, "photo.png");
        TrainSummary summary = await NewTaskTests.TrainAsync(
            new() { Workload = WriteSquares(folder, 120), Task = "detection", ImageSize = 32, Epochs = 20, RunDirectory = run });
        using SKBitmap large = Draw(160, 96, SKRectI.Create(70, 12, 60, 60), isRed: false, new Random(2));
        Save(photo, large.Copy());
        await NewTaskTests.JsonAsync("predict", run, photo, "--output", $"{photo}.csv");
        await NewTaskTests.JsonAsync("export", run, "--output", onnx);
        using var edge = EdgeDetector.Open(onnx);

        Assert.InRange(summary.TestMetrics!["map_50"], 0.9, 1);
        Assert.InRange(summary.BaselineMetrics!["map_50"], 0, 0.3);
        Assert.Equal(4, summary.TaskCharts!["detection"]!["samples"]!.AsArray().Count);
        string[] lines = File.ReadAllLines($"{photo}.csv"), row = Assert.Single(lines[1..]).Split(',');
        Assert.Equal(("path,label,score,x,y,width,height", photo, "blue"), (lines[0], row[0], row[1]));
        float[] values = [.. row[2..].Select(static cell => float.Parse(cell, CultureInfo.InvariantCulture))];
        Assert.Equal([70, 12, 60, 60], values[1..], static (a, b) => Math.Abs(a - b) < 10);
        byte[] rgb = [.. large.Pixels.SelectMany(static color => new[] { color.Red, color.Green, color.Blue })];
        DetectedObject found = Assert.Single(edge.Detect(rgb, 96, 160));
        Assert.Equal("blue", found.Label);
        Assert.False(edge.Distorts(96, 160));
        Assert.Equal(values, [found.Score, found.X, found.Y, found.Width, found.Height], static (a, b) => Math.Abs(a - b) < 1e-2);

        JsonElement evaluated = await NewTaskTests.JsonAsync("evaluate", onnx, Path.Combine(folder, "squares"));
        Assert.InRange(evaluated.GetProperty("metrics").GetProperty("map_50").GetDouble(), 0.9, 1);

        // The chosen threshold is the default of the model and of its files, and leaves an empty frame empty.
        ModelExportResult small = await ModelExporter.ExportAsync(run, $"{run}-int8.onnx", new() { Quantization = Quantization.Int8 });
        using var quantized = EdgeDetector.Open(small.Files[0]);
        byte[] gray = [.. Enumerable.Repeat((byte)110, 32 * 32)];
        Assert.InRange(summary.DecisionThreshold!.Value, 0.2, 0.8);
        Assert.Empty(edge.Detect(gray, 32, 32).Concat(quantized.Detect(gray, 32, 32)));
        Assert.Equal(found.X, Assert.Single(quantized.Detect(rgb, 96, 160)).X, 3.0);
        Assert.Equal(summary.TestMetrics["map_50"], small.Metrics.Export["map_50"], 0.01);
        Assert.InRange(small.Bytes, 0, small.OriginalBytes / 3);
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    public async Task An_export_keeps_its_limits_and_gives_the_models_boxes_in_a_larger_image()
    {
        string run = Path.Combine(folder, "run"), onnx = $"{run}.onnx", photo = Path.Combine(folder, "photo.png");
        TrainSummary summary = await NewTaskTests.TrainAsync(
            new() { Workload = WriteSquares(folder, 30), Task = "detection", ImageSize = 32, Epochs = 3, RunDirectory = run });
        using SKBitmap large = Draw(160, 96, SKRectI.Create(70, 12, 60, 60), isRed: false, new Random(2));
        Save(photo, large.Copy());
        await NewTaskTests.JsonAsync("predict", run, photo, "--output", $"{photo}.csv", "--threshold", "0.00001", "--max-boxes", "2");
        await NewTaskTests.JsonAsync("export", run, "--output", onnx, "--threshold", "0.00001", "--max-boxes", "2");
        using var edge = EdgeDetector.Open(onnx);

        Assert.Equal(4, summary.TaskCharts!["detection"]!["samples"]!.AsArray().Count);
        string[] lines = File.ReadAllLines($"{photo}.csv"), row = lines[1].Split(',');
        byte[] rgb = [.. large.Pixels.SelectMany(static color => new[] { color.Red, color.Green, color.Blue })];
        DetectedObject found = edge.Detect(rgb, 96, 160)[0];
        Assert.Equal(("path,label,score,x,y,width,height", photo, found.Label), (lines[0], row[0], row[1]));
        float[] values = [.. row[2..].Select(static cell => float.Parse(cell, CultureInfo.InvariantCulture))];
        Assert.Equal(values, [found.Score, found.X, found.Y, found.Width, found.Height], static (a, b) => Math.Abs(a - b) < 1e-2);
        Assert.False(edge.Distorts(96, 160));

        // A higher limit than the file's own keeps the file's threshold.
        Assert.Equal((2, 1, 4), (await CountAsync(), await CountAsync("--max-boxes", "1"), await CountAsync("--max-boxes", "4")));

        async Task<int> CountAsync(params string[] limit) =>
            (await NewTaskTests.JsonAsync(["predict", onnx, photo, "--output", $"{photo}.csv", .. limit]))
            .GetProperty("rows").GetInt32();
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Mirroring_is_on_request_and_warns_of_classes_with_a_direction()
    {
        string data = WriteSquares(folder, 24);
        File.WriteAllLines(Path.Combine(data, "classes.txt"), ["turnLeft", "bright"]);
        string[] train = ["train", data, "--task", "detection", "--max-steps", "1", "--run-dir", Path.Combine(folder, "run")];

        JsonElement usual = await NewTaskTests.JsonAsync(train), shifted = await NewTaskTests.JsonAsync([.. train, "--augment", "shift"]);
        JsonElement flipped = await NewTaskTests.JsonAsync([.. train, "--augment", "flip"]);

        Assert.Equal($"{shifted.GetProperty("parameter_checksum")}", $"{usual.GetProperty("parameter_checksum")}");
        JsonElement warning = Assert.Single(
            flipped.GetProperty("notices").EnumerateArray(), static one => one.GetProperty("code").ValueEquals("mirrored-classes"));
        Assert.Contains("the class 'turnLeft' may have a direction", warning.GetProperty("text").GetString(), StringComparison.Ordinal);
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    public async Task A_quantization_aware_detector_is_exported_in_int8()
    {
        string run = Path.Combine(folder, "run");
        var job = new JobSpec { Workload = WriteSquares(folder, 24), Task = "detection", ImageSize = 32, Epochs = 2, RunDirectory = run };
        await NewTaskTests.TrainAsync(job with { QuantizationAware = true });

        ModelExportResult small = await ModelExporter.ExportAsync(run, $"{run}.onnx", new() { Quantization = Quantization.Int8 });

        Assert.InRange(small.MaxDifference, 0, 0.05);
        Assert.InRange(small.Bytes, 0, small.OriginalBytes / 3);
    }

    [Theory]
    [InlineData(512, false, 384)]
    [InlineData(320, false, 320)]
    [InlineData(512, true, 256)]
    [Trait("Tier", "Full")]
    public void Small_objects_keep_24_pixels_if_the_images_have_them(int side, bool isReleased, long expected)
    {
        for (int image = 0; image < 5; image++)
        {
            Save($"{folder}/{image}.png", Draw(side, side / 4, SKRectI.Create(50 * image, 0, 40, 40), isRed: true, new Random(image)));
            File.WriteAllText($"{folder}/{image}.txt", "0 0.5 0.5 0.0625 0.25");
        }

        var values = new ResolvedValues();
        values.Follow(isReleased ? EarlierPlans.Unrecorded : null);
        using TaskData data = new DetectionTask().Prepare(new() { Data = folder, Resolved = values.Open("model") });

        Assert.Equal(expected, data.Describe("cnn").Input!.Shape[2]);
    }

    [Theory]
    [InlineData(1, 64)]
    [InlineData(4, 128)]
    public void Training_pads_portrait_images_and_keeps_their_boxes_on_their_objects(int portraits, int height)
    {
        for (int image = 0; image < 12; image++)
        {
            (int across, int down) = image < portraits ? (64, 128) : (128, 64);
            Save($"{folder}/{image}.png", Draw(across, down, SKRectI.Create(8, 16, 32, 32), isRed: true, new Random(image)));
            File.WriteAllText(
                $"{folder}/{image}.txt", FormattableString.Invariant($"0 {24.0 / across} {32.0 / down} {32.0 / across} {32.0 / down}"));
        }

        var data = new PreparedDetection(folder, new(), initial: null);
        AnnotatedImage portrait = data.Training.Concat(data.Validation).First(static image => image.Size.Width == 64);
        using var scope = NewDisposeScope();
        (Tensor features, Tensor targets) = new DetectionDataset(new(data.Spec.Input), [portrait], new(data.Spec, [])).Gather([0], CPU);

        Assert.Equal(height == 64, data.Notices.Any(static notice => notice.Code == "image-geometry"));
        Assert.Equal([1, 3, height, 128], features.shape);
        Tensor red = features[0, 0].gt(1).nonzero().flip(1);   // [pixels, x and y]
        float[] drawn = [.. cat([red.amin([0]), red.amax([0]) + 1]).to(float32).data<float>()];
        float[] box = [.. targets[0].amax([0]).data<float>()];
        Assert.Equal(height == 64 ? [52, 8, 68, 24] : [40, 16, 72, 48], drawn);
        Assert.Equal([box[0] * 128, box[1] * height, box[2] * 128, box[3] * height], drawn);
    }

    [Theory]
    [InlineData(224, true, 0.58)]
    [InlineData(288, true, 0.78)]
    [InlineData(224, false, 0.78)]
    public void Augmentation_reaches_the_scale_of_a_square_frame(int height, bool keepsProportions, double firstDecile)
    {
        var canvas = new InputCanvas(height, 384, keepsProportions);

        var scales = Enumerable.Range(0, 1000).Select(sample => DetectionAugmentation.Draw(new(1, sample), false, canvas).ScaleY);

        Assert.Equal(firstDecile, scales.Order().ElementAt(100), 0.05);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void Only_with_GroupNorm_do_the_scores_of_a_faint_region_depend_on_a_distant_object(bool hasGroupNorm)
    {
        using var scope = NewDisposeScope();
        using Detector detector = Detector.Create(new("cnn", hasGroupNorm), labels: 1);
        Tensor frames = (randn([1, 3, 32, 384], generator: new Generator(1)) / 10).repeat(2, 1, 1, 1);
        frames[1].narrow(2, 352, 32).fill_(2);

        Tensor leftCells = detector.call(frames).narrow(1, 0, 8).select(2, BoxSelection.Edges);

        Assert.Equal(hasGroupNorm, (leftCells[0] - leftCells[1]).abs().max().item<float>() > 1e-5);
    }

    [Fact]
    public void An_object_that_augmentation_cuts_is_ignored()
    {
        Box[] boxes = [new("whole", 0, 0, 0.25f, 1), new("cut", 0.5f, 0, 1, 1), new("gone", 0.875f, 0, 1, 1)];

        IReadOnlyList<Box> shifted = DetectionAugmentation.Apply(new(1, 1, ShiftX: 0.25f, 0, 1, []), boxes);

        Assert.Equal([new("whole", 0.25f, 0, 0.5f, 1), new("cut", 0.75f, 0, 1, 1) { IsCrowd = true }], shifted);
    }

    [Fact]
    public void A_ResNet_in_training_gives_an_image_the_same_output_in_any_batch()
    {
        using var scope = NewDisposeScope();
        using Detector detector = Detector.Create(new("torchvision-resnet18"), labels: 2);
        detector.eval();
        detector.train();
        Tensor images = randn([2, 3, 64, 64], generator: new Generator(1));

        Assert.InRange((detector.call(images)[0] - detector.call(images.narrow(0, 0, 1))[0]).abs().max().item<float>(), 0, 1e-4);
    }

    [Fact]
    public void The_loss_is_zero_for_exact_boxes_and_counts_each_object_and_each_empty_image()
    {
        Box[] boxes = [new("a", 0.1f, 0.1f, 0.15f, 0.15f), new("a", 0.3f, 0.2f, 1, 0.9f)];
        var values = new float[2 * 64 * DetectionLoss.Targets];
        var objective = new DetectionLoss(new(new(new(64, 64, 3), [], []), ["a"], []), boxes);
        objective.Assign(boxes, 8, 8, values.AsSpan(0, values.Length / 2));
        objective.Assign([], 8, 8, values.AsSpan(values.Length / 2));
        using var scope = NewDisposeScope();
        Tensor targets = tensor(values, [2, 64, DetectionLoss.Targets]);

        Training.LossSum loss = objective.Of(cat([targets.narrow(2, 0, 4), (targets.narrow(2, 5, 1) * 40) + 20], 2), targets);

        Assert.Equal(0, loss.Sum.item<float>(), 1e-4);
        Assert.Equal(3, loss.Weight, 1e-5);
    }

    internal static SKBitmap Draw(int width, int height, SKRectI square, bool isRed, Random random) => new(width, height)
    {
        Pixels =
        [
            .. Enumerable.Range(0, width * height).Select(at => square.Contains(at % width, at / width)
                ? isRed ? SKColors.Red : SKColors.Blue
                : new SKColor((byte)(100 + random.Next(20)), (byte)(100 + random.Next(20)), 110)),
        ],
    };

    internal static void Save(string path, SKBitmap owned)
    {
        using SKBitmap bitmap = owned;
        using SKData png = bitmap.Encode(SKEncodedImageFormat.Png, 100);
        File.WriteAllBytes(path, png.ToArray());
    }
}
