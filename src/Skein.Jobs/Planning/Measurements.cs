using System.Text.Json;
using Skein.Core;
using Skein.Core.Memory;
using Skein.Hosting.Launching;
using Skein.Jobs.Workers;
using Skein.Training.Backends;
using Skein.Training.Planning;

namespace Skein.Jobs.Planning;

/// <summary>Measures the inputs of a plan on this machine, in <c>skein</c> processes.</summary>
/// <remarks>
/// Latency and time per byte come from <c>skein bench</c> on a small buffer and a model-sized one (4 to 64 MiB). With <c>--bandwidth</c>
/// and <c>--latency</c>, the cluster simulator instead predicts the time of all-reduces up to 64 KiB. A pretrained model is timed on a
/// small stand-in, and its memory follows from its configuration.
/// </remarks>
internal static class Measurements
{
    private const int SmallKib = 4;

    // What is larger than caches takes longer for each byte.
    private const int MinLargeKib = 4 << 10;
    private const int MaxLargeKib = 64 << 10;

    // The costs of more ranks follow from the formulas.
    private const int MaxMeasuredRanks = 8;

    // A process that times collectives, or a transformer's stand-in.
    private const double ProcessBytes = 1 << 30;

    private const string Iterations = "30";

    private static readonly (CollectiveKind Kind, string Name, string Buffers)[] Collectives =
    [
        // As buckets of gradients, and as what strategies pass through staging areas.
        (CollectiveKind.AllReduce, "allreduce", "shared"),
        (CollectiveKind.AllGather, "allgather", "ordinary"),
        (CollectiveKind.ReduceScatter, "reducescatter", "ordinary"),
        (CollectiveKind.SendReceive, "sendrecv", "ordinary"),
    ];

    /// <summary>Returns the memory of a process that profiles a job's model.</summary>
    public static double EstimateProfiler(PreparedJob job)
    {
        if (job.Workload.Miniature is not null) return ProcessBytes;
        // Each process reads all the data.
        return job.Data.EstimateMemory(WorkerMemory.UseOf(job) with { Workers = 1 })?.Peak ?? ProcessBytes;
    }

    /// <summary>Profiles the model in a process for each worker of a host, as far as they fit, so that they compete alike.</summary>
    public static async Task<ModelProfile> ProfileAsync(JobRunner runner, JobSpec spec, int localWorkers, double processBytes)
    {
        int processes = CountFitting(Math.Min(localWorkers, Environment.ProcessorCount), processBytes);
        return JsonSerializer.Deserialize<ModelProfile>(
            await RunAsync(runner, ["plan", spec.Workload!], spec, processes, PlanWorker.ProfileFile))!;
    }

    /// <summary>Measures the collectives at a small size and at about <paramref name="modelBytes"/>.</summary>
    public static async Task<CollectiveCosts> CollectivesAsync(JobRunner runner, int workers, long modelBytes)
    {
        var measured = new Dictionary<CollectiveKind, ((double, double), (double, double))>();
        bool sharedMemory = true;
        int ranks = Math.Max(2, CountFitting(Math.Min(workers, MaxMeasuredRanks), ProcessBytes));
        if (workers > 1)
        {
            foreach ((CollectiveKind kind, string name, string buffers) in Collectives)
            {
                // What each rank contributes is a part of what an all-gather collects.
                int factor = kind == CollectiveKind.AllGather ? ranks : 1;
                string sizes = $"{SmallKib}KiB,{Math.Clamp(modelBytes >> 10, MinLargeKib, MaxLargeKib) / factor}KiB";
                string[] arguments = ["bench", name, "--sizes", sizes, "--iterations", Iterations, "--buffers", buffers];
                string json = await RunAsync(runner, arguments, new JobSpec(), ranks, "bench.json");
                BenchReport report = JsonSerializer.Deserialize<BenchReport>(json, TrainSummary.Json)!;
                measured[kind] = (Row(report.Results[0]), Row(report.Results[1]));
                sharedMemory = report.Transport == "shm";

                (double, double) Row(BenchResult result) => (factor * result.Bytes, result.MedianSeconds);
            }
        }

        return CollectiveCosts.Measured(ranks, sharedMemory, measured);
    }

    private static int CountFitting(int max, double processBytes) => (int)Math.Clamp(HostMemory.MeasureFree() / processBytes, 1, max);

    private static async Task<string> RunAsync(JobRunner runner, string[] arguments, JobSpec spec, int processes, string file)
    {
        using var directory = new TemporaryDirectory("skein-plan-");
        LaunchOutcome outcome = await Launcher.RunAsync(new LaunchOptions
        {
            Program = runner.Command[0],
            Arguments = [.. runner.Command.Skip(1), .. arguments],
            Environment = new Dictionary<string, string> { [JobSpec.Variable] = spec.ToJson() },
            ProcessesPerNode = processes,
            RunDirectory = directory.FullPath,
            Output = LaunchOutput.None,
        });
        if (outcome.ExitCode == ExitCodes.Interrupted) throw new OperationCanceledException();
        if (outcome.ExitCode != 0)
        {
            string cause = outcome.FailureEvents.FindText(WorkerEventKind.Error) ?? $"the measurement run failed: {outcome.Failure}";
            cause = ThreadWorkers.Explain(cause, outcome.FailureEvents, runner.Host, spec);
            throw outcome.ExitCode == ExitCodes.BadUsage ? new UsageException(cause) : new InvalidOperationException(cause);
        }

        return await File.ReadAllTextAsync(directory.PathOf(file));
    }

    private sealed record BenchReport(string Transport, BenchResult[] Results);

    private sealed record BenchResult(long Bytes, double MedianSeconds);
}
