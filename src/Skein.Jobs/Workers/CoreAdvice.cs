using Skein.Core.Platform;
using Skein.Jobs.Results;
using Skein.Training.LibTorch;

namespace Skein.Jobs.Workers;

/// <summary>One worker's measurements of a network's fit on a CPU.</summary>
/// <param name="Cores">Its share of the host's physical cores.</param>
/// <param name="Threads">The number of threads that it computed with.</param>
/// <param name="Seconds">The time of its steps, without communication.</param>
/// <param name="StepSeconds">The same for one step.</param>
internal sealed record CoreUsage(int Cores, int Threads, double Seconds, double StepSeconds)
{
    /// <summary>The number of workers on the host.</summary>
    public int Workers { get; init; } = 1;

    /// <summary>The logical processors for each physical core.</summary>
    public double ProcessorsPerCore { get; init; } = 1;

    /// <summary>The share of its threads' peak FLOP/s that a language model has reached in float32; null for any other job.</summary>
    public double? Utilization { get; init; }

    /// <summary>The global batch that would give the cores more work; null if the data is too small for it.</summary>
    public int? LargerBatch { get; init; }
}

/// <summary>Tells the user when a network's fit has left most of a large host idle.</summary>
/// <remarks>
/// CPU time cannot tell that, because LibTorch's threads spin while they wait for the next operator.
/// <para>
/// The note <c>idle-cores</c> needs 32 or more logical processors, and a fit of at least ten seconds. One cause is an
/// <c>OMP_NUM_THREADS</c> that allows less than half of the cores. The others are a step under 10 ms, and a new language model that reaches
/// under 15% of the peak FLOP/s.
/// </para>
/// </remarks>
internal static class CoreAdvice
{
    // More logical processors than a laptop has.
    private const int LargeHost = 32;

    private const double ShortestFitSeconds = 10;

    // Only so large a team can spend most of its time waiting for the calling thread.
    private const int LargeTeam = 8;

    // The serial work of even a small network's step takes about half of this.
    private const double ShortStepSeconds = 0.01;

    // A language model that keeps its cores busy reaches four times as much.
    private const double LowUtilization = 0.15;

    private const double FewThreads = 0.5;

    private const int BatchFactor = 4;

    /// <summary>Raises a note if a finished fit on a CPU has left most of this host idle.</summary>
    public static void NoteIdleCores(PreparedJob job, TrainingReport report, DeviceUsage devices)
    {
        if (job.Device != "cpu" || report.Samples == 0) return;
        if (Judge(Measure(job, report, devices)) is { } notice) NoticeLog.Raise(notice);
    }

    /// <summary>Returns this worker's usage of its cores in a fit that has trained on some samples.</summary>
    public static CoreUsage Measure(PreparedJob job, TrainingReport report, DeviceUsage devices)
    {
        int workers = WorkerMemory.LocalWorkers(job);
        double seconds = report.ComputeTime.TotalSeconds;
        double steps = (double)report.Samples / job.Plan.BatchSize;
        // Other networks, 16-bit products and the parts of a divided model may stay far below the peak on busy cores.
        bool nearsPeak = job is { Workload.Language: not null, Precision: "fp32", Strategy.Traits.ShardsModel: false };
        long largerBatch = (long)BatchFactor * job.Plan.BatchSize;
        return new(CoreShare.Of(workers), ProcessTuning.CountThreads(workers), seconds, seconds / steps)
        {
            Workers = workers,
            ProcessorsPerCore = (double)Environment.ProcessorCount / PhysicalCores.Usable,
            Utilization = nearsPeak ? report.Samples / seconds * devices.FlopsPerSample / devices.Peak : null,
            LargerBatch = largerBatch <= job.Size.Samples ? (int)largerBatch : null,
        };
    }

    /// <summary>Returns a note if most of a large host was idle; otherwise null.</summary>
    public static Notice? Judge(CoreUsage usage)
    {
        int hostCores = usage.Cores * usage.Workers;
        if (hostCores * usage.ProcessorsPerCore < LargeHost || usage.Seconds < ShortestFitSeconds) return null;
        bool hasFewThreads = usage.Threads < FewThreads * usage.Cores;
        string? tooSmall = ExplainSmallSteps(usage);
        if (hasFewThreads && tooSmall is null)
        {
            return new(NoticeCode.IdleCores,
                $"the fit computed on only {usage.Threads * usage.Workers} of this host's {hostCores} cores: unless other jobs need the "
                + $"rest, set {ProcessTuning.ThreadsVariable}={usage.Cores}");
        }

        // A small job that was given few threads has all that it can use.
        if (hasFewThreads || tooSmall is null || usage.Threads < LargeTeam) return null;
        string larger = usage.LargerBatch is { } batch ? $"pass --batch-size {batch}, which trains in fewer and larger steps, or " : "";
        return new(NoticeCode.IdleCores,
            $"most of this host's {hostCores} cores were idle, because the steps are too small for them ({tooSmall}): {larger}"
            + "use a smaller host, which is nearly as fast");
    }

    private static string? ExplainSmallSteps(CoreUsage usage)
    {
        if (usage.Utilization is < LowUtilization and var share) return $"{share:0%} of the peak FLOP/s";
        return usage.StepSeconds < ShortStepSeconds ? $"{1000 * usage.StepSeconds:0.#} ms each" : null;
    }
}
