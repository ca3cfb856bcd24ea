using System.CommandLine;
using System.Diagnostics;
using System.Globalization;
using Skein.Data.Images;
using Skein.Training.Data;
using Skein.Workloads.Images;
using static TorchSharp.torch;

namespace Skein.Benchmarks.Images;

/// <summary>Compares reading images into batches with PyTorch's DataLoader or with webdataset, on one core, by processor time.</summary>
internal static class ImageReadingBenchmark
{
    private const int Batch = 48, Rounds = 5, MinImages = 600;

    public static Command Command()
    {
        var folder = new Argument<string>("FOLDER") { Description = "A folder of class folders, or of WebDataset shards" };
        var python = new Option<string>("--python") { DefaultValueFactory = static _ => "python3", Description = "Needs torchvision" };
        var command = new Command("read-images", "Images to batches, against PyTorch's DataLoader or webdataset") { folder, python };
        command.SetAction(async (parsed, cancellationToken) =>
        {
            set_num_threads(1);
            string path = parsed.GetRequiredValue(folder);
            bool areShards = Directory.EnumerateFiles(path, "*.tar").Any();
            ImageData images = areShards ? OpenShards(path) : ImageData.Of(new(path, new() { CacheBytes = 0 }), ImageAugmentation.None);
            ImageShape shape = images.Preprocessing.Shape;
            int epochs = 1 + (MinImages / images.Training.Count);
            string[] peer =
            [
                Path.Combine(AppContext.BaseDirectory, "Images", "read_images.py"), images.Name, $"{shape.Height}", $"{shape.Width}",
                $"{shape.Channels}", $"{Batch}", $"{epochs}",
            ];
            var rounds = new List<(double Skein, double Peer)>();
            for (int round = 0; round < Rounds; round++)
            {
                string rate = await ChildProcess.OutputAsync(parsed.GetRequiredValue(python), peer, cancellationToken);
                // Like webdataset's, the time for shards includes the walk over their headers.
                double own = ImagesPerSecond(() => areShards ? OpenShards(path) : images, epochs);
                rounds.Add((own, double.Parse(rate, CultureInfo.InvariantCulture)));
            }

            double[] ratios = [.. rounds.Select(static round => round.Skein / round.Peer)];
            Console.WriteLine(
                $"{shape}: Skein {Describe(rounds.Select(static round => round.Skein))}, {(areShards ? "webdataset" : "PyTorch")} "
                + $"{Describe(rounds.Select(static round => round.Peer))}; "
                + $"ratio {Statistics.Median(ratios):0.00}, worst {ratios.Min():0.00}");
        });
        return command;
    }

    private static string Describe(IEnumerable<double> rates) => $"{Statistics.Median(rates):0} images/s (worst {rates.Min():0})";

    private static ImageData OpenShards(string path) => ImageData.Open(
        path, new() { CacheBytes = 0, ValidationSplit = 0.001, Streamed = new(1, 1, 1) }, ImageAugmentation.None);

    private static double ImagesPerSecond(Func<ImageData> open, int epochs)
    {
        using var process = Process.GetCurrentProcess();
        TimeSpan before = process.TotalProcessorTime;
        ImageDataset images = open().Training;
        for (int epoch = 0; epoch < epochs; epoch++)
        {
            EpochOrder order = images.Shuffle(seed: 0, epoch) ?? EpochOrders.Sequential;
            for (int start = 0; start < images.Count; start += Batch)
            {
                using var scope = NewDisposeScope();
                var samples = new long[Math.Min(Batch, images.Count - start)];
                order(start, samples);
                images.Gather(samples, CPU);
            }
        }

        process.Refresh();
        return epochs * images.Count / (process.TotalProcessorTime - before).TotalSeconds;
    }
}
