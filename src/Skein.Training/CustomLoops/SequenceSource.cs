using Skein.Core.Numerics;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// One pass of <see cref="DistributedLoop"/> over any <c>IEnumerable</c> of global batches. Every rank reads every batch, with the same
/// random numbers, and takes its slice. After a restore, the sequence is read again from its start up to the restored batch.
/// </summary>
internal sealed class SequenceSource<TBatch>(LoopBatches batches, IEnumerable<TBatch> source, int? dimension, LoopCall call)
    : LoopBatchSource<TBatch>(batches, call)
{
    private readonly WrappedLoaders loaders = new(source);
    private IEnumerator<TBatch>? enumerator;

    // The tensor views of this rank's slice of the current batch.
    private IReadOnlyList<IDisposable> views = [];
    private long currentIndex = -1;
    private bool hasCurrent;
    // Whether this process has read the pass's first batch, instead of resuming in its middle.
    private bool isFromStart;

    public override bool MoveTo(LoopLevel level)
    {
        DisposeViews();
        // A recovery may return to the current batch, which the program's dispose scope has freed by then.
        bool hasLostBatch = hasCurrent && level.Index == currentIndex && BatchParts.IsDisposed(enumerator!.Current);
        if (enumerator is null || level.Index < currentIndex || hasLostBatch)
        {
            enumerator?.Dispose();
            // The sequence may shuffle as soon as it is enumerated.
            Job.Position.SeedCommonAt(-1);
            using (SeedLoaders(-1)) enumerator = source.GetEnumerator();
            level.HasOutsidePosition = Job.Probe is not null && ProgramCode.WritesOutsideItself(enumerator);
            currentIndex = -1;
            hasCurrent = true;
        }

        while (hasCurrent && currentIndex < level.Index)
        {
            Job.Position.SeedCommonAt(++currentIndex);
            using (SeedLoaders(currentIndex)) hasCurrent = enumerator.MoveNext();
            // The first batch's checksum identifies this pass's order, so that a resume can detect another one.
            bool recordsFingerprint = hasCurrent && currentIndex == 0 && Job.Generation.IsRestorable;
            if (recordsFingerprint) level.Fingerprint = BatchParts.ComputeChecksum(enumerator.Current);
            if (recordsFingerprint && Job.Checkpoints is not null) level.Content = DataSummaries.OfBatch(enumerator.Current);
        }

        if (source.TryGetNonEnumeratedCount(out int count)) level.Length = count;
        return hasCurrent;
    }

    public override void Complete(LoopLevel level)
    {
        if (level.HasTrained && isFromStart && Job.Generation.IsRestorable) Batches.WarnIfBatchesRepeat(level.Fingerprint);
        base.Complete(level);
    }

    public override void Dispose()
    {
        DisposeViews();
        enumerator?.Dispose();
        base.Dispose();
    }

    /// <summary>Checks the current global batch, and returns its number of samples.</summary>
    protected override int BeginBatch(LoopLevel level)
    {
        isFromStart |= level.Index == 0;
        if (Batches.Comparison.IsDue(level.Index)) Batches.Comparison.CompareBatch(enumerator!.Current, level.Length);
        if (level.Index == 0 && dimension is null) Batches.ReportAssumedDimension(enumerator!.Current);
        return BatchParts.Count(enumerator!.Current, dimension ?? 0);
    }

    protected override TBatch Read(int start, BatchSizes sizes)
    {
        TBatch batch = enumerator!.Current;
        using DisposeScope scope = NewDisposeScope();
        TBatch part = Batches.Slice(batch, dimension ?? 0, start, sizes);
        views = scope.DisposablesView;
        scope.Detach(views);
        return part;
    }

    // As for a loader that the program passes itself, the order changes with every pass that trains. A sequence may also begin several
    // passes over one loader.
    private IDisposable? SeedLoaders(long index)
    {
        long seedOfPass = (long)new SplitMix64(Job.Position.Seed, Job.Position.TrainedPasses).State;
        return loaders.Seed((long)new SplitMix64(seedOfPass, index).State);
    }

    private void DisposeViews()
    {
        foreach (IDisposable view in views) view.Dispose();
        views = [];
    }
}
