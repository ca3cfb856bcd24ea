using Skein.Training.Data;
using Skein.Training.Loop.Balancing;

namespace Skein.Training.Loop.Sources;

/// <summary>
/// Moves the samples (rows) of a sharded dataset between the ranks during a fit. At first, each rank holds one contiguous range of them. A
/// dataset that every rank has in full has no <c>RowPartition</c>, and nothing moves.
/// </summary>
/// <remarks>
/// <para>
/// Samples move for two reasons:
/// - <em>Balancing</em>: the <see cref="BatchBalancer"/> gives faster ranks larger local batches, so they need more of the samples.
/// - <em>Mixing</em>: a range of sorted data, such as one class, is not representative of the dataset. That harms ranks that take steps on
///   their own, as in local SGD, so each rank gets samples from all ranges.
/// </para>
/// <para>
/// They move in one of two ways, which the data's <see cref="SampleMixing{TBatch}"/> chooses:
/// - All at once, for the rest of the fit (<see cref="MovesRows"/>). The steps then read <see cref="LocalData"/>.
/// - For a few steps at a time, if the mixing has an <c>Exchange</c>. The steps then come from <see cref="FetchSteps"/>.
/// </para>
/// <para>
/// The fit calls <see cref="Update"/> before each epoch, and between two steps if the batch sizes change or <see cref="IsOutdated"/>. The
/// placement depends only on the batch sizes and on the mixing, so a run with the same sizes finds the same placement.
/// </para>
/// </remarks>
internal sealed class SamplePlacement<TBatch>(Trainer<TBatch> trainer, Dataset<TBatch> data)
{
    private readonly Strategy strategy = trainer.Strategy;
    private readonly BatchBalancer balancer = trainer.Core.Balancer;
    // Null if the data cannot be mixed.
    private readonly SampleMixing<TBatch>? mixing = trainer.Mixing;
    private Dataset<TBatch>? movedData;
    private bool isMixed;
    // Whether starting or stopping the mixing has failed for lack of memory, so that it is not tried again after every step.
    private bool lacksMemory;
    // Whether the original ranges are representative even without mixing; null until the ranks have compared them.
    private bool? areRangesRepresentative;

    /// <summary>The dataset with the rows that this rank holds now.</summary>
    public Dataset<TBatch> LocalData => movedData ?? data;

    /// <summary>Whether every rank can have representative data when it takes local steps.</summary>
    public bool CanMix => data.RowPartition is null || data.HasRepresentativeShards || mixing is not null;

    /// <summary>Whether every rank has representative data now.</summary>
    public bool HasAlikeSamples =>
        data.RowPartition is null || data.HasRepresentativeShards || isMixed || FetchesSteps || areRangesRepresentative == true;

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

    /// <summary>
    /// Applies the local batch sizes <paramref name="next"/> (null to leave them), starts or stops the mixing as needed, and moves the rows
    /// to match. No thread may be reading the rows. Collective.
    /// </summary>
    public void Update(BatchPartition? next)
    {
        if (!NeedsMixing) areRangesRepresentative ??= mixing?.CompareRanges?.Invoke();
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

    /// <summary>
    /// Moves the rows in proportion to the local batch sizes (null for equal ones), and mixes them if needed. Returns this rank's new data;
    /// null if some rank has no room. Collective.
    /// </summary>
    private Dataset<TBatch>? MoveRows(BatchPartition? partition)
    {
        if (!NeedsMixing) return partition is null ? data : trainer.MoveRows!(partition);
        int total = Math.Max(trainer.BatchSize, strategy.WorldSize);
        return mixing!.DealRows!(partition ?? BatchPartition.CreateEqual(total, strategy.WorldSize, min: 1));
    }

    /// <summary>Returns this rank's range of a global batch: an equal part, unless the balancer has chosen other sizes.</summary>
    private SampleRange FindLocalRange(SampleRange batch)
    {
        (int offset, int count) = DistributedSampler.Split(batch.Count, strategy.WorldSize, strategy.Rank);
        var equal = new SampleRange(batch.Start + offset, count, batch.Count);
        return balancer.Partition?.ScaleTo(batch.Count).Replace(equal, strategy.Rank) ?? equal;
    }

    /// <summary>
    /// Fetches the samples of several steps from the ranks that hold them, and returns one item for each step. Collective.
    /// </summary>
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
