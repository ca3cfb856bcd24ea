using System.CommandLine;
using System.Diagnostics;
using System.Globalization;
using Skein.Data.Images;
using Skein.Workloads;
using Skein.Workloads.Images;
using static TorchSharp.torch;

namespace Skein.Benchmarks.Images;

/// <summary>Compares reading image files into batches with PyTorch's DataLoader, on one core, by processor time.</summary>
internal static class ImageReadingBenchmark
{
    private const int Batch = 48, Rounds = 5, LeastImages = 600;

    public static Command Command()
    {
        var folder = new Argument<string>("FOLDER") { Description = "A folder of class folders" };
        var python = new Option<string>("--python") { DefaultValueFactory = static _ => "python3", Description = "Needs torchvision" };
        var command = new Command("read-images", "Image files to batches, against PyTorch's DataLoader") { folder, python };
        command.SetAction(async (parsed, cancellationToken) =>
        {
            set_num_threads(1);
            var images = new PreparedImages(parsed.GetRequiredValue(folder), new() { CacheBytes = 0 });
            using TrainingData data = await ImageWorkload.Create(images).LoadAsync(cancellationToken);
            ImageShape shape = images.Preprocessing.Shape;
            int epochs = 1 + (LeastImages / data.Train.Count);
            string[] peer =
            [
                Path.Combine(AppContext.BaseDirectory, "Images", "read_images.py"), images.Name, $"{shape.Height}", $"{shape.Width}",
                $"{shape.Channels}", $"{Batch}", $"{epochs}",
            ];
            var rounds = new List<(double Skein, double Peer)>();
            for (int round = 0; round < Rounds; round++)
            {
                string rate = await ChildProcess.OutputAsync(parsed.GetRequiredValue(python), peer, cancellationToken);
                rounds.Add((ImagesPerSecond(data, epochs), double.Parse(rate, CultureInfo.InvariantCulture)));
            }

            double[] ratios = [.. rounds.Select(static round => round.Skein / round.Peer)];
            Console.WriteLine(
                $"{shape}: Skein {Statistics.Median(rounds.Select(static round => round.Skein)):0} images/s, PyTorch "
                + $"{Statistics.Median(rounds.Select(static round => round.Peer)):0}; "
                + $"ratio {Statistics.Median(ratios):0.00}, worst {ratios.Min():0.00}");
        });
        return command;
    }

    private static double ImagesPerSecond(TrainingData data, int epochs)
    {
        using var process = Process.GetCurrentProcess();
        TimeSpan before = process.TotalProcessorTime;
        foreach (long[] samples in Enumerable.Range(0, epochs * data.Train.Count).Select(i => (long)(i % data.Train.Count)).Chunk(Batch))
        {
            using var scope = NewDisposeScope();
            data.Train.Gather(samples, CPU);
        }

        process.Refresh();
        return epochs * data.Train.Count / (process.TotalProcessorTime - before).TotalSeconds;
    }
}
