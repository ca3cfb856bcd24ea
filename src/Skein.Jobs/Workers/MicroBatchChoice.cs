using System.Globalization;
using Skein.Jobs.Resolving.Plan;
using Skein.Training.LibTorch;

namespace Skein.Jobs.Workers;

/// <summary>
/// Chooses the <see cref="PlanLayout.LargestMicroBatch"/> from the memory estimate, for a model that learns the same from any split of its
/// batch. On a CPU it goes by the installed memory, so that a machine always makes the same choice. A GPU cannot swap, so there it goes by
/// the free memory.
/// </summary>
/// <remarks>
/// Validation and scoring use the same size. Batch norm and <c>--quantization-aware</c> would change the result, so such jobs and
/// registered workloads are split only on request. Dropout only draws other masks, as it does on another number of workers.
/// </remarks>
internal static class MicroBatchChoice
{
    private const string Name = "micro-batch";

    // Of the memory that the smallest micro-batch leaves. The rest covers fragmentation, other programs and the estimate's error.
    private const double UsedShare = 0.5;

    // Of all memory. Up to this, a run keeps its split.
    private const double KeptShare = 0.8;

    // To save less host memory than this is not worth the slower steps.
    private const double FewestBytes = 64 << 20;

    // On a CPU, more tokens do not speed up the matrix products, and only take memory.
    private const int EfficientTokens = 1000, EfficientTokensPerThread = 512;

    // Activations of this size for each thread, or of this share of the other memory, are not worth another pass. A pass has the same
    // overhead of operator calls on any number of threads.
    private const double SmallActivationsPerThread = 256 << 20, SmallShare = 0.25;

    /// <summary>Returns the job with micro-batches that fit this host. A job on GPUs waits for <see cref="Agree"/>.</summary>
    public static PreparedJob FitToHost(PreparedJob job)
    {
        // Serverless functions run elsewhere.
        if (job is not { Device: "cpu", Spec.Functions: null, LargestMicroBatch: null }) return job;
        return Apply(job, Choose(job, WorkerMemory.MeasureLimit(job)));
    }

    /// <summary>Returns the job with micro-batches that fit every rank, as sharded ranks must make the same passes. Collective.</summary>
    /// <param name="worker">This rank.</param>
    /// <param name="gpu">Its GPU's memory; null on a CPU, or if that is unknown.</param>
    /// <returns>The job, and the free bytes of the fullest GPU.</returns>
    public static (PreparedJob Job, long? Free) Agree(Worker worker, GpuBudget? gpu)
    {
        PreparedJob job = worker.Options with { GpuCapacity = gpu?.Capacity };
        if (!CanSplit(job)) return (job, gpu?.Free);
        int? largest = gpu is null ? job.LargestMicroBatch : Choose(job, gpu.Free);
        long[] min = [largest ?? long.MaxValue, gpu?.Free ?? long.MaxValue];
        bool mayDiffer = job.Device != "cpu" || job.Elastic is not null || worker.Place.LocalWorldSize < worker.Place.WorldSize;
        if (mayDiffer && worker.Group is { WorldSize: > 1 } group) group.AllReduce<long>(min, ReduceOperation.Min);
        return (Apply(job, min[0] == long.MaxValue ? null : (int)min[0]), min[1] == long.MaxValue ? null : min[1]);
    }

    /// <summary>Returns the largest micro-batch for a worker with so many bytes; null if its batch is not to be split.</summary>
    public static int? Choose(PreparedJob job, double memory) =>
        Choose(job, memory, ProcessTuning.CountThreads(WorkerMemory.LocalWorkers(job)));

    /// <summary>Returns the same for a worker with so many threads.</summary>
    public static int? Choose(PreparedJob job, double memory, int threads)
    {
        if (!CanSplit(job) || job.Spec is not { GradientAccumulation: null, MicroBatches: null }) return null;
        MemoryUse use = WorkerMemory.UseOf(job);
        int batch = job.Size.CountFilled(job.Plan.BatchSize);
        int share = job.Layout.CountLargestShare(batch);
        if (EstimatePeak(1) is not { } min) return null;

        // Another split would change the last bits of a run.
        int? recorded = ReadRecorded(job);
        bool repeatsRun = job.Resumed is not null || job.Resolved.FollowsRun || recorded is not null;
        if (repeatsRun && EstimatePeak(Math.Min(recorded ?? share, share)) <= KeptShare * memory) return recorded;

        // From the whole batch, so that the choice still holds when an elastic job shrinks.
        int largest = batch;
        bool isOfGpu = use.IsOnGpu && job.Workload.EstimateMemory is not null;
        double allowed = min + Math.Max(isOfGpu ? 0 : FewestBytes, UsedShare * (memory - min));
        while (largest > 1 && EstimatePeak(largest) > allowed) largest = Halve(largest);
        int efficient = CountEfficientSamples(job, threads) ?? batch;
        double small = min + Math.Max(SmallActivationsPerThread * threads, SmallShare * min);
        while (largest > efficient && EstimatePeak(largest) > small) largest = Math.Max(efficient, Halve(largest));
        return largest < batch ? largest : null;

        double? EstimatePeak(int microBatch)
        {
            int count = ((share - 1) / microBatch) + 1;
            MemoryUse split = use with { Samples = count * microBatch, MicroBatches = count };
            return use.IsOnGpu && job.Workload.EstimateMemory is { } onGpu ? onGpu(split) : job.Data.EstimateMemory(split)?.Peak;
        }
    }

    /// <summary>Returns whether micro-batches change a job's result only by rounding and by dropout's masks.</summary>
    public static bool CanSplit(PreparedJob job) =>
        job is { NetworkPlan.Choice.Offered.SplitsExactly: true, Spec.QuantizationAware: false };

    private static int Halve(int samples) => ((samples - 1) / 2) + 1;

    /// <summary>Returns the smallest micro-batch that trains a language model at full speed; null if any split may cost time.</summary>
    private static int? CountEfficientSamples(PreparedJob job, int threads)
    {
        // A sharded model communicates for each micro-batch.
        if (job.Device != "cpu" || job.Strategy.Traits.ShardsModel || job.Size.TokensPerSample is not { } length) return null;
        return (int)Math.Ceiling(Math.Max(EfficientTokens, (double)EfficientTokensPerThread * threads) / length);
    }

    private static int? ReadRecorded(PreparedJob job) =>
        int.TryParse(job.Resolved.FindStored(Name), CultureInfo.InvariantCulture, out int samples) && samples > 0 ? samples : null;

    private static PreparedJob Apply(PreparedJob job, int? largest)
    {
        if (largest is null) return job;
        job.Resolved.Record(Name, $"{largest}");
        return JobResolver.Replan(job with { LargestMicroBatch = largest });
    }
}
