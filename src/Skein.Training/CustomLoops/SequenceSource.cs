using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// One pass over a sequence of global batches. Every rank reads all of them, with the same random numbers, and a restore reads its way
/// back to its batch.
/// </summary>
internal sealed class SequenceSource<TBatch>(LoopBatches batches, IEnumerable<TBatch> source, int? dimension)
    : LoopBatchSource<TBatch>(batches)
{
    private IEnumerator<TBatch>? reading;
    private IReadOnlyList<IDisposable> views = [];
    private long current = -1;
    private bool hasCurrent;
    private bool isFromStart;

    public override bool MoveTo(LoopLevel level)
    {
        DisposeViews();
        // A recovery may return to the current batch, which the program's dispose scope has freed by then.
        bool hasLostBatch = hasCurrent && level.Index == current && BatchParts.IsDisposed(reading!.Current);
        if (reading is null || level.Index < current || hasLostBatch)
        {
            reading?.Dispose();
            // A reader may shuffle as soon as it is enumerated.
            Job.Position.SeedCommonAt(-1);
            reading = source.GetEnumerator();
            current = -1;
            hasCurrent = true;
        }

        while (hasCurrent && current < level.Index)
        {
            Job.Position.SeedCommonAt(++current);
            hasCurrent = reading.MoveNext();
            if (hasCurrent && current == 0 && Job.Generation.KeepsState) level.Fingerprint = BatchParts.ComputeChecksum(reading.Current);
        }

        if (source.TryGetNonEnumeratedCount(out int count)) level.Length = count;
        return hasCurrent;
    }

    public override void Complete(LoopLevel level)
    {
        if (level.HasTrained && isFromStart && Job.Generation.KeepsState) Batches.WatchForRepetition(level.Fingerprint);
        base.Complete(level);
    }

    public override void Dispose()
    {
        DisposeViews();
        reading?.Dispose();
        base.Dispose();
    }

    protected override int BeginBatch(LoopLevel level)
    {
        isFromStart |= level.Index == 0;
        if (LoopBatches.IsCompared(level.Index)) Batches.CompareBatch(reading!.Current);
        if (level.Index == 0 && dimension is null) Batches.NameAssumedDimension(reading!.Current);
        return BatchParts.Count(reading!.Current, dimension ?? 0);
    }

    protected override TBatch Read(int start, BatchSizes sizes)
    {
        TBatch batch = reading!.Current;
        using DisposeScope scope = NewDisposeScope();
        TBatch part = LoopBatches.Slice(batch, dimension ?? 0, start, sizes);
        views = scope.DisposablesView;
        scope.Detach(views);
        return part;
    }

    private void DisposeViews()
    {
        foreach (IDisposable view in views) view.Dispose();
        views = [];
    }
}
