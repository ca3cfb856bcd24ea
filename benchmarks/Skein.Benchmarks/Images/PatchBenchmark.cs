using System.CommandLine;
using System.Diagnostics;
using System.Security.Cryptography;
using System.Text.Json;
using Skein.Data.Segmentation;
using Skein.Workloads.Images;
using Skein.Workloads.Segmentation;
using static TorchSharp.torch;

namespace Skein.Benchmarks.Images;

/// <summary>Times a segmenter's augmentation, for <c>benchmarks/images/full_size.py</c>.</summary>
internal static class PatchBenchmark
{
    private const int Side = 512, BatchSize = 8, Batches = 24;

    public static Command Command()
    {
        var data = new Argument<string>("DATA") { Description = "Images with masks" };
        var command = new Command("patches", $"The speed at which a segmenter's patches of {Side} pixels are augmented") { data };
        command.SetAction(parsed => Console.WriteLine(JsonSerializer.Serialize(Measure(parsed.GetRequiredValue(data)))));
        return command;
    }

    private static object Measure(string path)
    {
        var images = PreparedSegmentation.Open(path, new() { Size = Side }, initial: null);
        using var dataset = new SegmentationDataset(new(images.Sides.Training, images.Spec), ImageAugmentation.Shift, Side);
        long[] samples = [.. Enumerable.Range(0, BatchSize).Select(sample => (long)sample * dataset.Count / BatchSize)];
        using var scope = NewDisposeScope();
        Tensor first = dataset.ForEpoch(seed: 1, epoch: 0).Gather(samples, CPU).Features.contiguous();
        string checksum = Convert.ToHexStringLower(SHA256.HashData(first.bytes), 0, 8);

        TimeSpan cpuBefore = Environment.CpuUsage.TotalTime;
        long start = Stopwatch.GetTimestamp();
        for (int epoch = 1; epoch <= Batches; epoch++)
        {
            using (NewDisposeScope()) dataset.ForEpoch(seed: 1, epoch).Gather(samples, CPU);
        }

        TimeSpan cpu = Environment.CpuUsage.TotalTime - cpuBefore;
        double cores = cpu / Stopwatch.GetElapsedTime(start);
        return new { first.shape, patches_per_cpu_second = Batches * BatchSize / cpu.TotalSeconds, cores, checksum };
    }
}
