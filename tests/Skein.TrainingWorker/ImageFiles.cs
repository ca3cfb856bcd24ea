using Skein.Collectives;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using SkiaSharp;
using static TorchSharp.torch;

namespace Skein.TrainingWorker;

/// <summary>An ordinary image program: decodes PNG files in the prefetching loader, and trains with TorchSharp's AdamW.</summary>
internal static class ImageFiles
{
    private const int Side = 224, Images = 60;

    /// <summary>images FOLDER: learns to tell reddish from bluish images in 900 steps.</summary>
    public static async Task TrainAsync(ProcessGroup group, string folder)
    {
        (string Path, long Label)[] files = [.. Enumerable.Range(0, Images).Select(i => (Path.Combine(folder, $"{i}.png"), i % 2L))];
        if (group.Rank == 0) Array.ForEach(files, static file => Write(file.Path, file.Label));
        group.Barrier();

        Dataset<(Tensor, Tensor)> data = Dataset.Of(files, static (batch, _) =>
            (stack(batch.Select(static file => Read(file.Path))), tensor(batch.Select(static file => file.Label).ToArray())));
        random.manual_seed(1);
        using var model = nn.Sequential(nn.AvgPool2d(16), nn.Conv2d(3, 4, 3), nn.ReLU(), nn.Flatten(), nn.Linear(4 * 12 * 12, 2));
        using var strategy = new DataParallel(group);
        var trainer = new Trainer(model, static parameters => optim.AdamW(parameters), static (y, t) => nn.functional.cross_entropy(y, t))
        {
            Strategy = strategy,
            BatchSize = 4,
        };
        TrainingReport report = await trainer.FitAsync(data, epochs: 60);
        Console.WriteLine($"steps {report.Steps} accuracy {(await trainer.EvaluateAsync(data)).Accuracy} {ParameterChecksum.Of(model)}");
    }

    private static void Write(string path, long label)
    {
        using var image = new SKBitmap(Side, Side);
        byte shade = (byte)Random.Shared.Next(100);
        image.Erase(label == 0 ? new SKColor(200, shade, shade) : new SKColor(shade, shade, 200));
        using FileStream file = File.Create(path);
        image.Encode(file, SKEncodedImageFormat.Png, 100);
    }

    // Bytes is a new 200 kB array for every image, which makes the loader's threads start collections.
    private static Tensor Read(string path)
    {
        using SKBitmap image = SKBitmap.Decode(path);
        return tensor(image.Bytes, [Side, Side, 4]).narrow(2, 0, 3).permute(2, 0, 1).to(float32) / 255;
    }
}
