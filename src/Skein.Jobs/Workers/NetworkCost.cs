using Skein.Training.Strategies.DataParallelism;
using Skein.Workloads.Scheduling;

namespace Skein.Jobs.Workers;

/// <summary>
/// Estimates the cost of training a network from a <see cref="NetworkTrial"/>. Its batches grow only while they are cheap, so a large
/// model is timed on a few samples.
/// </summary>
internal static class NetworkCost
{
    // A ring passes every part of the gradient twice: once to add it up, and once to spread the sum.
    public const int RingPasses = 2;

    // Data parallel all-reduces its buckets during the backward pass.
    private const double OverlappingShare = 0.6;

    // Batch normalization needs two samples.
    private const int FewestSamples = 2, MinGrowth = 4;

    // A difference of so many seconds between two batches shows the time of a sample. In a longer step, the fixed costs hardly matter.
    private const double ClearDifference = 0.05, LongStep = 0.5;

    // The heap fragments, and later samples may be longer.
    private const double MemoryMargin = 2;

    // Adam's two moments and the all-reduce's buckets, which a trial may lack.
    private const int FurtherGradientCopies = 3;

    /// <summary>Returns whether trial steps may choose the number of workers for a job's network.</summary>
    public static bool MayChoose(PreparedJob options)
    {
        // Their gradients are tiny beside the frozen model's computation, so all workers pay.
        bool trainsAdapters = options.Lora is not null && options.Task.Traits.HasLargeModels;
        // A job that recomputes its activations has no room for a larger share of the batch.
        return !trainsAdapters && options.Spec is { Deterministic: false, ActivationCheckpointing: false };
    }

    /// <summary>Calls no other rank. This one must own training rows.</summary>
    public static FitCost Measure(PreparedJob options)
    {
        using var trial = new NetworkTrial(options);
        double spareBytes = WorkerMemory.MeasureBudget(options) - Environment.WorkingSet - (FurtherGradientCopies * trial.GradientBytes);
        int batch = Math.Min(options.Plan.BatchSize, options.Data.Rows);
        int microBatch = (batch + options.Plan.GradientAccumulation - 1) / options.Plan.GradientAccumulation;
        (TrialStep small, TrialStep large) = TimeGrowingBatches(trial.Time, microBatch, spareBytes);

        double perSample = EstimateSampleSeconds(small, large, isPartOfBatch: large.Samples < microBatch);
        long steps = Math.Min((long)FoldFit.UnitOfLength(options), options.MaxSteps ?? long.MaxValue);
        double repeated = large.Seconds - (perSample * large.Samples);
        return new(steps, trial.WorkFactor * perSample * batch)
        {
            RepeatedSeconds = repeated,
            MuonSeconds = options.Plan.Optimizer == OptimizerChoice.MuonName ? Math.Min(repeated, trial.UpdateSeconds) : 0,
            Passes = RingPasses * BucketLanes.CountTurns(trial.CountBuckets(options.WorldSize)),
            Bytes = RingPasses * trial.EstimateSentBytes((double)batch / large.Samples),
            OverlappingShare = OverlappingShare,
            // Only a table's step is short enough to be timed whole and many times.
            PrefersAllRanks = !options.Task.Traits.EncodesRows,
            FewestRanks = (int)Math.Ceiling(microBatch / CountMaxSamples(large, spareBytes)),
        };
    }

    /// <summary>Times batches of up to <paramref name="max"/> samples, and returns the first and the last.</summary>
    internal static (TrialStep Small, TrialStep Large) TimeGrowingBatches(Func<int, TrialStep> time, int max, double spareBytes)
    {
        TrialStep small = time(Math.Min(FewestSamples, max));
        TrialStep large = small;
        while (large.Seconds - small.Seconds < ClearDifference && large.Seconds < LongStep)
        {
            double wanted = large.Samples * Math.Max(MinGrowth, ClearDifference / large.Seconds);
            int samples = (int)Math.Min(Math.Min(wanted, max), CountMaxSamples(large, spareBytes));
            if (samples == large.Samples) break;
            large = time(samples);
        }

        return (small, large);
    }

    /// <summary>Returns the part of a step's time that each further sample adds.</summary>
    internal static double EstimateSampleSeconds(TrialStep small, TrialStep large, bool isPartOfBatch)
    {
        double mean = large.Seconds / large.Samples;
        if (large.Samples == small.Samples) return mean;
        double slope = (large.Seconds - small.Seconds) / (large.Samples - small.Samples);
        // One pause during the small batch must not make a whole batch seem free, and so leave all workers but one idle.
        return Math.Clamp(slope, isPartOfBatch ? mean / 2 : 0, mean);
    }

    private static double CountMaxSamples(TrialStep step, double spareBytes) =>
        Math.Floor(step.Samples * Math.Max(1, spareBytes / (MemoryMargin * Math.Max(1, step.Bytes))));
}
