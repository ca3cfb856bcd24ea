using Skein.Core.Numerics;

namespace Skein.Training.Data;

/// <summary>
/// Partitions data so that each participant has only a few classes: samples are sorted by class and cut into equal shards, and each
/// participant gets the same number of random shards (McMahan et al. 2017, "Communication-efficient learning of deep networks from
/// decentralized data", section 3).
/// </summary>
internal sealed class ShardPartition : DataPartition
{
    private const int MaxDrawnShards = 1 << 24;

    private readonly int shards;

    /// <summary>
    /// Creates a partitioning with the given number of shards per participant, 1 or more. With 2, most participants have two classes.
    /// </summary>
    public ShardPartition(int shards)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(shards, 1);
        this.shards = shards;
    }

    /// <inheritdoc/>
    public override string ToString() => $"shards:{shards}";

    // The classes' sizes are unknown here, so each class fills as many shards.
    internal override Func<int, double, int> CreateLottery(int classes, int ranks, long seed)
    {
        long all = (long)shards * ranks;
        if (all > MaxDrawnShards) throw new ArgumentException($"{this} makes {all} shards, and the limit is {MaxDrawnShards}: use fewer");
        int[] owners = [.. Enumerable.Range(0, (int)all).Select(shard => shard / shards)];
        new SplitMix64(seed, 0).Shuffle<int>(owners);
        return (label, draw) => owners[((label * all) + (long)(draw * all)) / classes];
    }

    private protected override void Deal(IReadOnlyList<long> labels, IReadOnlyList<List<int>> shares, long seed)
    {
        long all = (long)shards * shares.Count;
        if (all > labels.Count)
        {
            throw new ArgumentException(
                $"cannot split {labels.Count} samples into {all} shards ({shards} for each of {shares.Count} participants): use fewer "
                + "shards or participants",
                nameof(labels));
        }

        var random = new SplitMix64(seed, 0);
        int[] samples = [.. Enumerable.Range(0, labels.Count)];
        random.Shuffle<int>(samples);
        int[] sorted = [.. samples.OrderBy(sample => labels[sample])];
        int[] order = [.. Enumerable.Range(0, (int)all)];
        random.Shuffle<int>(order);
        for (int i = 0; i < order.Length; i++)
        {
            int start = (int)(order[i] * (long)sorted.Length / all), end = (int)((order[i] + 1L) * sorted.Length / all);
            shares[i / shards].AddRange(sorted.AsSpan(start..end));
        }
    }
}
