using Skein.Training.Data;

namespace Skein.Training;

/// <summary>
/// Decides which rank holds each sample of a sharded dataset (one with a <c>RowPartition</c>) during a fit. Each rank starts with a
/// contiguous range. Samples move to other ranks for two reasons: the balancer changes the local batch sizes, or the ranks take local steps
/// and need their samples <em>mixed</em>, so that each rank's data is representative of the dataset.
/// </summary>
/// <remarks>
/// Samples move in one of two ways: all at once for the rest of the fit (<see cref="MovesRows"/>), or a few steps at a time
/// (<see cref="FetchesSteps"/>). The placement depends only on the batch sizes and on the mixing, so a replay finds the same placement.
/// </remarks>
internal sealed class SamplePlacement<TBatch>(Trainer<TBatch> trainer, Dataset<TBatch> data)
{
    private readonly Strategy strategy = trainer.Strategy;
    private readonly BatchBalancer balancer = trainer.Core.Balancer;
    private readonly SampleMixing<TBatch>? mixing = trainer.Mixing;
    private Dataset<TBatch>? movedData;
    private bool isMixed;
    private bool lacksMemory;
    private bool? areRangesAlike;

    /// <summary>The dataset with the rows that this rank holds now.</summary>
    public Dataset<TBatch> LocalData => movedData ?? data;

    /// <summary>Whether every rank can have representative data when it takes local steps.</summary>
    public bool CanMix => data.RowPartition is null || data.HasRepresentativeShards || mixing is not null;

    /// <summary>Whether every rank has representative data now.</summary>
    public bool HasAlikeSamples =>
        data.RowPartition is null || data.HasRepresentativeShards || isMixed || FetchesSteps || areRangesAlike == true;

    /// <summary>Whether the samples can move to match unequal local batch sizes.</summary>
    public bool CanBalance => !MovesRows || trainer.MoveRows is not null;

    /// <summary>Whether a change of the placement sends all rows for the rest of the fit at once.</summary>
    public bool MovesRows => data.RowPartition is not null && mixing?.Exchange is null;

    /// <summary>
    /// Whether the mixing must start or stop, so that the next step needs <see cref="Update"/> even with the same batch sizes.
    /// </summary>
    public bool IsOutdated => isMixed != NeedsMixing && !lacksMemory;

    /// <summary>Whether the steps come from <see cref="FetchSteps"/> instead of <see cref="LocalData"/>.</summary>
    public bool FetchesSteps => mixing?.Exchange is not null && (isMixed || balancer.Partition is not null);

    private bool NeedsMixing => mixing is not null && (mixing.IsAlwaysNeeded || strategy.HasLocalParameters);

    /// <summary>Moves the rows, and applies the new local batch sizes, if any. No thread may be reading the rows. Collective.</summary>
    public void Update(BatchPartition? next)
    {
        if (!NeedsMixing) areRangesAlike ??= mixing?.CompareRanges?.Invoke();
        if (next is null && !IsOutdated) return;
        if (MovesRows)
        {
            Dataset<TBatch>? placed = MoveRows(next ?? balancer.Partition);
            if (placed is null)
            {
                // Some rank has no room for the rows, so the placement and the batch sizes stay as they are.
                lacksMemory = IsOutdated;
                balancer.Freeze();
                return;
            }

            movedData = placed;
        }

        isMixed = NeedsMixing;
        if (next is not null) balancer.Apply(next);
    }

    /// <summary>
    /// Enumerates groups of steps, in which this rank has the samples that it would have if the dataset were not sharded. Each group starts
    /// with a collective that fetches those samples, so prefetching must not reach into the next group.
    /// </summary>
    /// <param name="order">The order of the epoch's samples.</param>
    /// <param name="batches">The ranges of the global batches.</param>
    public IEnumerable<IEnumerable<SharedSamples<TBatch>>> FetchSteps(EpochOrder order, IEnumerable<SampleRange> batches)
    {
        int steps = (int)Math.Clamp(mixing!.Exchange!.Capacity / trainer.BatchSize, 1, data.Count);
        return batches.Select(FindLocalRange).Chunk(steps).Select(ranges => Fetch(order, ranges));
    }

    private Dataset<TBatch>? MoveRows(BatchPartition? partition)
    {
        if (!NeedsMixing) return partition is null ? data : trainer.MoveRows!(partition);
        int total = Math.Max(trainer.BatchSize, strategy.WorldSize);
        return mixing!.DealRows!(partition ?? BatchPartition.CreateEqual(total, strategy.WorldSize, min: 1));
    }

    private SampleRange FindLocalRange(SampleRange batch)
    {
        (int offset, int count) = DistributedSampler.Split(batch.Count, strategy.WorldSize, strategy.Rank);
        var equal = new SampleRange(batch.Start + offset, count, batch.Count);
        return balancer.Partition?.ScaleTo(batch.Count).Replace(equal, strategy.Rank) ?? equal;
    }

    private IEnumerable<SharedSamples<TBatch>> Fetch(EpochOrder order, SampleRange[] ranges)
    {
        long[] samples = [.. ranges.SelectMany(range => SharedSamples<TBatch>.ListNeeded(order, range, data.Count))];
        Dataset<TBatch> fetched = mixing!.Exchange!.Fetch(samples);
        var device = trainer.Core.Device;
        return ranges.Select(range => new SharedSamples<TBatch>(fetched, device, order, range, trainer.GradientAccumulation)
        {
            MaxLocalBatch = balancer.Partition?.ScaleTo(range.GlobalBatchSize).Largest,
        });
    }
}
