using System.Diagnostics;
using System.Numerics;
using System.Runtime;
using System.Text.Json;
using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.Collectives.Rendezvous;

namespace Skein.Cli.Bench;

/// <summary>Measures as one rank of <c>skein bench</c>.</summary>
/// <remarks>
/// A timed call comes after a barrier, and its time is that of the slowest rank; the median and the 99th percentile are
/// taken over these. Results are checked on every rank outside the timed part, on values that are exact in all types.
/// </remarks>
internal static class BenchWorker
{
    public const string ReportFile = "bench.json";

    private const int LongestRun = 2000;
    private const double SecondsPerSize = 1.5;

    // .NET replaces what is called often by faster code once it has met nothing new for up to a fifth of a second.
    private const double SecondsWithoutCompiling = 0.3;
    private const double MaxSecondsOfWarming = 3;

    public static async Task<int> RunAsync(BenchOptions options)
    {
        ProcessGroupOptions place = LauncherEnvironment.Read();
        await using ProcessGroup group = await ProcessGroup.InitializeAsync(
            place with { Transport = options.Transport ?? place.Transport, Algorithm = options.Algorithm ?? place.Algorithm });
        BenchResult[] results = options.Type switch
        {
            ElementType.Float32 => Measure(group, options, value => (float)value, value => value),
            ElementType.Float64 => Measure(group, options, value => (double)value, value => value),
            ElementType.Float16 => Measure(group, options, value => (Half)value, value => (double)value),
            ElementType.BFloat16 => Measure(group, options, value => (BFloat16)value, value => (float)value),
            ElementType.Int32 => Measure(group, options, value => value, value => value),
            ElementType.Int64 => Measure(group, options, value => (long)value, value => value),
            _ => Measure(group, options, value => (byte)value, value => value),
        };
        if (group.Rank != 0) return 0;
        var report = new BenchReport(
            options.Collective,
            group.WorldSize,
            options.TypeName,
            group.TransportName,
            options.Collective == "allreduce" ? group.AlgorithmName : null,
            options.SharedBuffers ? BenchOptions.Shared : BenchOptions.Ordinary,
            results);
        string json = JsonSerializer.Serialize(report, TrainSummary.Json);
        if (Environment.GetEnvironmentVariable("SKEIN_RUN_DIR") is { Length: > 0 } directory)
        {
            await File.WriteAllTextAsync(Path.Combine(directory, ReportFile), json);
        }

        Console.WriteLine(options.Json ? json : report.ForPeople());
        if (results.All(result => result.Correct)) return 0;
        Messages.Report("a collective returned a wrong result; please report this bug and include the output above");
        return ExitCodes.Failed;
    }

    private static BenchResult[] Measure<T>(
        ProcessGroup group, BenchOptions options, Func<int, T> from, Func<T, double> to) where T : unmanaged
    {
        var results = new List<BenchResult>();
        foreach (long bytes in options.Sizes)
        {
            using var trial = new CollectiveTrial<T>(group, options, checked((int)(bytes / options.Type.Size())), from, to);
            trial.Run();
            WarmUp(group, trial, options.Iterations);
            int iterations = options.Iterations ?? ChooseIterations(group, trial);
            double[] seconds = Time(group, trial, iterations);
            // Its second thread takes the place of another rank, which has to find one again.
            double? roundTrip = group.Rank == 0 ? CoreRoundTrip.Measure() : null;
            bool correct = trial.IsCorrect();
            string? path = trial.Algorithm is null ? null : group.MemoryPath;
            (double median, double p99) = (Quantile(seconds, 0.5), Quantile(seconds, 0.99));
            double algorithmBandwidth = median > 0 ? trial.MovedBytes(bytes) / median : 0;
            results.Add(new BenchResult(
                bytes, median, p99, algorithmBandwidth, algorithmBandwidth * trial.BusFactor, iterations, AllAgree(group, correct),
                trial.Algorithm, path, roundTrip));
        }

        return [.. results];
    }

    /// <summary>Calls until the code is as fast as it gets, or as often as the <paramref name="iterations"/> that were asked for.</summary>
    private static void WarmUp<T>(ProcessGroup group, CollectiveTrial<T> trial, int? iterations) where T : unmanaged
    {
        long start = Stopwatch.GetTimestamp(), lastCompiled = start, methods = 0;
        for (bool isWarm = false; !AllAgree(group, isWarm);)
        {
            Time(group, trial, Math.Min(iterations ?? 30, 300));
            if (JitInfo.GetCompiledMethodCount() is var now && now != methods) (methods, lastCompiled) = (now, Stopwatch.GetTimestamp());
            isWarm = iterations is not null || Stopwatch.GetElapsedTime(lastCompiled).TotalSeconds > SecondsWithoutCompiling
                || Stopwatch.GetElapsedTime(start).TotalSeconds > MaxSecondsOfWarming;
        }
    }

    /// <summary>Returns the number of calls that fit into a second or so.</summary>
    private static int ChooseIterations<T>(ProcessGroup group, CollectiveTrial<T> trial) where T : unmanaged
    {
        double once = Quantile(Time(group, trial, 5), 0.5);
        int iterations = (int)Math.Clamp(SecondsPerSize / Math.Max(once, 1e-7), 7, LongestRun);
        int[] agreed = [iterations];
        group.Broadcast<int>(agreed);
        return agreed[0];
    }

    /// <summary>Returns the seconds of each call on the slowest rank.</summary>
    private static double[] Time<T>(ProcessGroup group, CollectiveTrial<T> trial, int iterations) where T : unmanaged
    {
        double[] seconds = new double[iterations];
        for (int i = 0; i < iterations; i++)
        {
            group.Barrier();
            long start = Stopwatch.GetTimestamp();
            trial.Run();
            seconds[i] = Stopwatch.GetElapsedTime(start).TotalSeconds;
        }

        group.AllReduce<double>(seconds, ReduceOperation.Max);
        return seconds;
    }

    private static double Quantile(double[] values, double quantile)
    {
        double[] sorted = [.. values.Order()];
        double position = quantile * (sorted.Length - 1);
        int below = (int)position;
        double above = sorted[Math.Min(below + 1, sorted.Length - 1)];
        return sorted[below] + ((position - below) * (above - sorted[below]));
    }

    private static bool AllAgree(ProcessGroup group, bool own)
    {
        int[] all = [own ? 1 : 0];
        group.AllReduce<int>(all, ReduceOperation.Min);
        return all[0] == 1;
    }
}
