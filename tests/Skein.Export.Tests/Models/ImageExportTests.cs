using System.Text.Json;
using Skein.Data.Images;
using Skein.Data.Prediction;
using Skein.Export.Tests.Modules;
using Skein.Workloads;
using Skein.Workloads.Images;
using SkiaSharp;

namespace Skein.Export.Tests.Models;

[Trait("Platform", "x64")]
public sealed class ImageExportTests : ExportTest
{
    [Fact]
    [Trait("Tier", "Full")]
    public async Task File_predicts_like_the_model_folder()
    {
        (string data, string run) = (Path.Combine(Folder, "pictures"), Path.Combine(Folder, "run"));
        byte[][] pictures = [.. Enumerable.Range(0, 20).Select(Picture)];
        foreach ((int index, byte[] picture) in pictures.Index())
        {
            File.WriteAllBytes(
                Path.Combine(Directory.CreateDirectory(Path.Combine(data, $"class {index % 2}")).FullName, $"{index}.png"), picture);
        }

        MessyTable.SaveRun(run, ImageWorkload.Create(new PreparedImages(data)), "cnn");
        File.WriteAllText(Path.Combine(run, "job.json"), JsonSerializer.Serialize(new { workload = data }));

        ModelExportResult heldOut = await ModelExporter.ExportAsync(run, OnnxPath);
        ModelExportResult given = await ModelExporter.ExportAsync(run, OnnxPath, new() { CalibrationData = data });

        Assert.Equal((4, 20), (heldOut.Rows, given.Rows));
        Assert.Equal(("image", typeof(byte)), (given.Inputs.Single().Name, given.Inputs[0].ElementType));
        Assert.Equal([-1, 10, 14, 3], given.Inputs[0].Shape);
        using (var file = Skein.Edge.OnnxModel.Open(OnnxPath)) Assert.Contains("antialiased bilinear", file.Metadata["skein.image_resize"]);
        using var original = (ImagePredictor)TrainedModel.LoadPredictor(run);
        using var exported = (ImagePredictor)OnnxPredictor.Open(OnnxPath);
        Assert.Equal(original.Evaluate(data).Metrics()["accuracy"], given.Metrics.Export["accuracy"]);
        Assert.All(pictures, picture =>
        {
            (RowPrediction expected, RowPrediction actual) = (original.Predict(picture), exported.Predict(picture));
            Assert.Equal(expected.Probabilities, actual.Probabilities, (a, b) => Math.Abs(a - b) < 1e-5);
        });
    }

    private static byte[] Picture(int seed)
    {
        var random = new Random(seed);
        using var bitmap = new SKBitmap(14, 10);
        bitmap.Pixels = [.. bitmap.Pixels.Select(_ => new SKColor((byte)random.Next(256), (byte)random.Next(99), (byte)(seed * 9)))];
        using SKData encoded = bitmap.Encode(SKEncodedImageFormat.Png, 100);
        return encoded.ToArray();
    }
}
