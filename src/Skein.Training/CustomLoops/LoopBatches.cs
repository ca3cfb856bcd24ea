using Skein.Training.Data;
using TorchSharp.Modules;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Implements <c>Batches</c> and <c>Batch</c> of <see cref="DistributedLoop"/>: splits each global batch among the ranks.
/// </summary>
/// <remarks>
/// Every rank runs the same program, and so produces the same global batch, of which it keeps one slice. <c>Batches</c> calls
/// <c>Enumerate</c> with a loader or a sequence, and <c>Batch</c> calls <see cref="Draw"/> with a function that creates one batch. A rank
/// whose slice is empty gets a <em>dummy</em> sample without weight, so that it runs the same code as the others.
/// </remarks>
internal sealed class LoopBatches(
    LoopJob job, LoopNegotiator negotiator, LoopRecovery recovery, LoopIterations iterations, LoopResults results)
{
    // For WarnIfBatchesRepeat: the number of batches that it has seen, and the first checksum if that repeats the run's first batch.
    private int watchedDraws;
    private long? repeatedChecksum;
    private bool hasReportedDimension;

    public LoopJob Job => job;

    public LoopResults Results => results;

    public BatchComparison Comparison { get; } = new(job, negotiator);

    /// <summary>Whether this rank has been restored, and has crossed the latest boundary without the ranks that are further on.</summary>
    public bool IsBehind => negotiator is { CanNegotiate: true, MayLag: true, IsUnanimous: false };

    /// <summary>Returns whether a loop stands where evaluations do: after the training of an epoch, of a step or of the program.</summary>
    public bool FollowsTraining(LoopLevel level) => level.Parent! switch
    {
        { Kind: LoopKind.Program } => iterations.HasTrainedCountedLoop,
        var parent => parent.TrainedInnerLoops.Count > 0 || (parent.HasTrained && parent.BatchSizes is not null),
    };

    public IEnumerable<TBatch> Enumerate<TSample, TBatch>(DataLoader<TSample, TBatch> loader, LoopCall call) =>
        iterations.Run(LoopKind.Batches, () => new LoaderSource<TSample, TBatch>(this, loader, call), call);

    public IEnumerable<TBatch> Enumerate<TBatch>(IEnumerable<TBatch> source, int? dimension, LoopCall call)
    {
        // The program may pass its DataLoader as a plain IEnumerable.
        if (source is DataLoader<TBatch, TBatch> loader && dimension is null or 0) return Enumerate(loader, call);
        return iterations.Run(LoopKind.Batches, () => new SequenceSource<TBatch>(this, source, dimension, call), call);
    }

    /// <summary>Calls the program's function for a global batch, and returns this rank's slice along a dimension.</summary>
    public TBatch Draw<TBatch>(Func<TBatch> draw, int? dimension)
    {
        job.Updates.Settle();
        recovery.EnsureAttached();
        TensorGarbage.CollectIfAccumulated(job.Models.Gpu);
        LoopLevel level = job.Position.Current;
        int drawNumber = ++level.Draws;
        // All ranks draw the global batch with the same random numbers, and then continue with different numbers.
        job.Position.SeedCommon(drawNumber);
        TBatch batch = draw();
        job.Position.SeedLocal(job.Group.Rank, drawNumber);
        bool isFirstOfSteps = level is { Kind: LoopKind.Steps, Index: 0 } && drawNumber == 1;
        if (isFirstOfSteps && job.Checkpoints is not null) level.Content = DataSummaries.OfBatch(batch);

        if (Comparison.IsDue(level.Index) && Comparison.IsDue(drawNumber - 1)) Comparison.CompareBatch(batch, batchCount: null);
        if (watchedDraws < 2 && level is { Kind: LoopKind.Steps, Depth: 1 }) WarnIfBatchesRepeat(BatchParts.ComputeChecksum(batch));
        if (level.Index == 0 && dimension is null) ReportAssumedDimension(batch);

        (int start, BatchSizes sizes) = Split(BatchParts.Count(batch, dimension ?? 0));
        SetCurrentBatch(level, sizes, isWhole: false);
        return Slice(batch, dimension ?? 0, start, sizes);
    }

    /// <summary>Prints once that batches are split along dimension 0, if the shapes would also allow [time, batch, …].</summary>
    public void ReportAssumedDimension(object? batch)
    {
        if (hasReportedDimension || job.Group.WorldSize == 1 || BatchParts.FindAmbiguousShape(batch) is not { } shape) return;
        hasReportedDimension = true;
        job.Inform($"a batch of the shape [{string.Join(", ", shape)}] is split as {shape[0]} samples: if it has {shape[1]} sequences "
            + "instead, pass dimension: 1, and otherwise dimension: 0");
    }

    /// <summary>Returns this rank's samples of a batch, or one dummy sample.</summary>
    public TBatch Slice<TBatch>(TBatch batch, int dimension, int start, BatchSizes sizes)
    {
        if (job.Probe is { ReversesBatches: true }) return (TBatch)BatchParts.Reverse(batch, dimension)!;
        return sizes.Local == sizes.Global ? batch : (TBatch)BatchParts.Slice(batch, dimension, start, Math.Max(1, sizes.Local))!;
    }

    /// <summary>
    /// Returns the first sample and the size of this rank's slice of a batch. A rank without samples gets the batch's last sample as its
    /// dummy.
    /// </summary>
    public (int Start, BatchSizes Sizes) Split(int samples)
    {
        (int start, int count) = job.Probe?.Split(samples) ?? DistributedSampler.Split(samples, job.Group.WorldSize, job.Group.Rank);
        return (Math.Min(start, samples - 1), new BatchSizes(count, samples));
    }

    /// <summary>Records the sizes of the batch that the next losses and metrics belong to.</summary>
    public void SetCurrentBatch(LoopLevel level, BatchSizes sizes, bool isWhole)
    {
        level.BatchSizes = sizes;
        results.BeginBatch(isWhole);
    }

    /// <summary>Warns if a resumed process draws the run's first batch again, followed by a different batch.</summary>
    /// <remarks>
    /// That reveals a random generator in the program that has restarted with the process. Nothing else would show this mistake.
    /// </remarks>
    /// <param name="checksum">The checksum of a drawn batch, or of the first batch of a pass.</param>
    public void WarnIfBatchesRepeat(long checksum)
    {
        // The run's first checksum is restored from the checkpoint. Only this process's first two batches are looked at: if both equal the
        // run's first batch, the program simply trains on one fixed batch.
        if (++watchedDraws == 1 && job.Position.FirstBatchChecksum == checksum) repeatedChecksum = checksum;
        if (job.Position.FirstBatchChecksum == 0) job.Position.FirstBatchChecksum = checksum;
        if (watchedDraws != 2 || repeatedChecksum is not { } first || first == checksum) return;
        job.Warn("the resumed program draws the run's first batches again: shuffle and draw with a DataLoader or torch's own generator, "
            + "compute the batches from the step, or register their Generator or counter in ExtraState");
    }
}

/// <summary>The place in the program that calls <c>Batches</c>.</summary>
internal readonly record struct LoopCall(string Member, int Line);
