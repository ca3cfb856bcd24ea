using Skein.Training.Data;

namespace Skein.Training;

/// <summary>
/// Decides which rank computes each sample of a divided dataset during one fit. A rank starts with its own range, and samples move when the
/// batch shares change or the strategy needs them mixed. The placement follows from those two alone, so a replay finds the same.
/// </summary>
internal sealed class SamplePlacement<TBatch>(Trainer<TBatch> trainer, Dataset<TBatch> data)
{
    private readonly Strategy strategy = trainer.Strategy;
    private readonly BatchBalancer balancer = trainer.Core.Balancer;
    private readonly SampleMixing<TBatch>? mixing = trainer.Mixing;
    private Dataset<TBatch>? movedData;
    private bool isMixed;
    private bool lacksMemory;
    private bool? areRangesAlike;

    /// <summary>The data with the rows that this rank holds now.</summary>
    public Dataset<TBatch> LocalData => movedData ?? data;

    /// <summary>Whether every rank has a fair sample of the data when it takes local steps.</summary>
    public bool CanMix => data.Division is null || data.HasAlikeShares || mixing is not null;

    /// <summary>Whether every rank has a fair sample of the data now.</summary>
    public bool HasAlikeSamples => data.Division is null || data.HasAlikeShares || isMixed || FetchesSteps || areRangesAlike == true;

    /// <summary>Whether the samples can follow unequal batch shares.</summary>
    public bool CanBalance => !MovesRows || trainer.MoveRows is not null;

    /// <summary>Whether a change of the placement sends rows for the rest of the fit at once.</summary>
    public bool MovesRows => data.Division is not null && mixing?.Exchange is null;

    /// <summary>Whether the next step needs <see cref="Update"/>, even with the same shares.</summary>
    public bool IsOutdated => isMixed != NeedsMixing && !lacksMemory;

    /// <summary>Whether the steps come from <see cref="FetchSteps"/> instead of <see cref="LocalData"/>.</summary>
    public bool FetchesSteps => mixing?.Exchange is not null && (isMixed || balancer.Partition is not null);

    private bool NeedsMixing => mixing is not null && (mixing.IsAlwaysNeeded || strategy.HasLocalParameters);

    /// <summary>Moves the rows, which nothing may be reading, and applies any new shares. Collective.</summary>
    public void Update(BatchShares? next)
    {
        if (!NeedsMixing) areRangesAlike ??= mixing?.CompareRanges?.Invoke();
        if (next is null && !IsOutdated) return;
        if (MovesRows)
        {
            Dataset<TBatch>? placed = MoveRows(next ?? balancer.Partition);
            if (placed is null)
            {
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
    /// Enumerates runs of steps in which this rank has the samples that it would have of undivided data. Each run starts with a collective,
    /// so prefetching must not reach into the next one.
    /// </summary>
    /// <param name="order">The epoch's order.</param>
    /// <param name="batches">The whole global batches.</param>
    public IEnumerable<IEnumerable<SharedSamples<TBatch>>> FetchSteps(EpochOrder order, IEnumerable<SampleRange> batches)
    {
        int steps = (int)Math.Clamp(mixing!.Exchange!.Capacity / trainer.BatchSize, 1, data.Count);
        return batches.Select(FindLocalRange).Chunk(steps).Select(ranges => Fetch(order, ranges));
    }

    private Dataset<TBatch>? MoveRows(BatchShares? partition)
    {
        if (!NeedsMixing) return partition is null ? data : trainer.MoveRows!(partition);
        int total = Math.Max(trainer.BatchSize, strategy.WorldSize);
        return mixing!.DealRows!(partition ?? BatchShares.CreateEqual(total, strategy.WorldSize, min: 1));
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
            LargestShare = balancer.Partition?.ScaleTo(range.GlobalBatchSize).Largest,
        });
    }
}
