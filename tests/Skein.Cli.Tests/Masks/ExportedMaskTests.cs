using System.Numerics;
using System.Text.Json;
using Microsoft.Extensions.DependencyInjection;
using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Data.Tests.Images;
using Skein.Edge;
using Skein.TestKit;
using SkiaSharp;
using static Skein.Cli.Tests.Phantom;

namespace Skein.Cli.Tests;

/// <summary>A segmenter's export, <see cref="EdgeSegmenter"/> and the report all have the masks of <c>skein predict</c>.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class ExportedMaskTests : IDisposable
{
    private static readonly Phantom[] Series = [.. Enumerable.Range(0, 10).Select(static number => new Phantom(number, Gain: 1 + number))];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-masks-").FullName;

    private string Data => Path.Combine(folder, "data");

    private string Run => Path.Combine(folder, "run");

    private string Onnx => Path.Combine(folder, "model.onnx");

    private string Predicted => Path.Combine(folder, "predicted");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Volumes_get_the_same_masks_everywhere()
    {
        Write(Data, Series);
        JsonElement charts = (await TrainAndExportAsync()).GetProperty("task_charts").GetProperty("segmentation");
        await InProcess.SucceedsAsync("predict", Onnx, $"{Data}/images", "--output", $"{folder}/exported");
        using var edge = EdgeSegmenter.Open(Onnx, threads: 1);
        using ServiceProvider services = new ServiceCollection().AddLogging().AddSkeinModel(Onnx).BuildServiceProvider();
        float[] values = [.. Series[3].Values];

        byte[] classes = edge.Segment(values, Slices, Height, Width);

        int[] expected = Series[3].ReadPrediction(Predicted);
        Assert.Equal([0, 1, 7], expected.Distinct().Order());
        Assert.Equal(expected, classes.Select(label => edge.MaskValues[label]));
        Assert.Equal(expected, Series[3].ReadPrediction($"{folder}/exported"));
        Assert.Equal(classes, services.GetRequiredService<ServedModel>().Segment(values, Slices, Height, Width));
        Assert.Equal(classes, edge.Segment(PixelRange.OwnPercentiles.ToPixels(values), Slices, Height, Width));
        Assert.Throws<ArgumentException>(() => edge.Segment(values, Slices + 1, Height, Width));
        Assert.True(CheckOverlay(charts.GetProperty("worst")[0], edge) < CheckOverlay(charts.GetProperty("best")[0], edge));
        await CheckTurnedCropAsync(edge);
        string[] shared = [Onnx, .. Directory.GetFiles($"{Run}/model")];
        Assert.All(shared, static file => Assert.DoesNotMatch("planted|\"jpeg", File.ReadAllText(file)));
    }

    [Fact]
    public async Task Photos_get_the_same_colored_masks_and_other_options_are_refused()
    {
        foreach (Phantom one in Series)
        {
            SKColor[] colors = Paint(one);
            int[] mask = [.. one.Mask.Take(Area).Select(static label => label == 0 ? 0 : MaskLabels.Color | 0xFF0000)];
            TestImages.Save($"{Data}/images/{one.Name}.png", TestImages.Encode(Height, Width, (y, x) => colors[(y * Width) + x]));
            TestImages.Save($"{Data}/masks/{one.Name}.png", MaskLabels.EncodePng(mask, Height, Width));
        }

        await TrainAndExportAsync();
        using var edge = EdgeSegmenter.Open(Onnx, threads: 1);
        byte[] pixels = [.. Paint(Series[3]).SelectMany(static color => new[] { color.Red, color.Green, color.Blue })];

        int[] found = [.. edge.Segment(pixels, Height, Width).Select(label => edge.MaskValues[label])];

        Assert.Equal([0, 0xFF0000], found.Distinct().Order());
        Assert.Equal(ReadSlice($"{Predicted}/{Series[3].Name}.png").Select(static value => value & ~MaskLabels.Color), found);
        foreach (string[] option in (string[][])[["--quantize", "int8"], ["--prune", "0.5"], ["--threshold", "0.3"], ["--max-boxes", "3"]])
        {
            await InProcess.RefusesAsync($"{option[0]} …", ["export", Run, "--output", Onnx, .. option]);
        }

        static SKColor[] Paint(Phantom one) =>
            [.. (one with { Gain = 1 }).Values.Take(Area).Select(static value => new SKColor((byte)value, (byte)(200 - value), 30))];
    }

    // One side of 72×64 is odd at the third level, and both exceed the traced ones.
    [Fact]
    public async Task A_graph_that_was_traced_on_small_slices_equals_the_model_at_its_size()
    {
        Write(Data, Series[..4]);
        await NewTaskTests.TrainAsync(new() { Workload = Data, Task = "segmentation", ImageSize = 72, MaxSteps = 1, RunDirectory = Run });

        JsonElement export = await NewTaskTests.JsonAsync("export", Run, "--output", Onnx);

        JsonElement shape = export.GetProperty("outputs")[0].GetProperty("shape");
        Assert.Equal([-1, 3, 64, 72], shape.EnumerateArray().Select(static size => size.GetInt32()));
        Assert.InRange(export.GetProperty("max_difference").GetDouble(), 0, 1e-4);
    }

    /// <summary>Compares the masks of a prone series with other pixels, which needs padding and tiles.</summary>
    private async Task CheckTurnedCropAsync(EdgeSegmenter edge)
    {
        int[] values = [.. Series[3].Values.Reverse()];
        foreach ((int slice, int[] pixels) in values.Chunk(Area).Index())
        {
            var file = new TestDicom(Height, Width, pixels)
            {
                [TestDicom.Position] = $@"0\0\{-slice}",
                [TestDicom.Orientation] = @"-1\0\0\0\-1\0",
                [(uint)DicomTag.PixelSpacing] = @"0.75\1.25",
            };
            TestImages.Save($"{folder}/prone/{Series[3].Name}/{slice}.dcm", file.Encode());
        }

        await InProcess.SucceedsAsync("predict", Run, $"{folder}/prone", "--output", $"{folder}/turned");
        float[] scan = [.. values];
        byte[] classes = edge.Segment(scan, Slices, Height, Width, CreateAxes(unit: 1));
        Assert.Equal(Series[3].ReadPrediction($"{folder}/turned"), classes.Select(label => edge.MaskValues[label]));
        Assert.Throws<ArgumentException>(() => edge.Segment(scan, Slices, Height, Width, CreateAxes(unit: 0.001f)));

        static ScanAxes CreateAxes(float unit) => new(-1.25f * unit * Vector3.UnitX, -0.75f * unit * Vector3.UnitY, -unit * Vector3.UnitZ);
    }

    /// <summary>Checks an overlay of the report, and returns its volume's Dice.</summary>
    private double CheckOverlay(JsonElement shown, EdgeSegmenter edge)
    {
        Phantom volume = Series.Single(one => shown.GetProperty("name").GetString() == $"images/{one.Name}");
        int[] predicted = volume.ReadPrediction(Predicted);
        int slice = shown.GetProperty("slice").GetInt32();
        double dice = volume.Compare(predicted).Average(static one => one.Dice);
        Assert.Equal(volume.Mask.Chunk(Area).ElementAt(slice), Decode("truth"));
        Assert.Equal(predicted.Chunk(Area).ElementAt(slice), Decode("predicted"));
        Assert.Equal(dice, shown.GetProperty("dice").GetDouble(), 1e-3);
        return dice;

        IEnumerable<int> Decode(string mask) =>
            shown.GetProperty(mask).GetBytesFromBase64().Chunk(2).SelectMany(run => Enumerable.Repeat(edge.MaskValues[run[0]], run[1]));
    }

    private async Task<JsonElement> TrainAndExportAsync()
    {
        JsonElement result =
            await NewTaskTests.JsonAsync("train", Data, "--task", "segmentation", "--image-size", "16", "--epochs", "25", "--run-dir", Run);
        await InProcess.SucceedsAsync("export", Run, "--output", Onnx);
        await InProcess.SucceedsAsync("predict", Run, $"{Data}/images", "--output", Predicted);
        return result;
    }
}
