using Skein.Data.Migrations;

namespace Skein.Workloads.Tables.Streaming;

/// <summary>Chooses how one split of a table is shuffled. The order is the same in memory and streamed, divided or not.</summary>
/// <param name="Count">The number of rows on all ranks.</param>
/// <param name="RowBytes">The size of a row.</param>
/// <param name="IsLarge">Whether several ranks would divide the table.</param>
/// <param name="Rules">The job's data rules.</param>
internal sealed record RowOrder(int Count, int RowBytes, bool IsLarge, DataRuleSet Rules)
{
    /// <summary>Receives blocks of rows shortly before they are needed; null for rows in memory.</summary>
    public Action<(int First, int Count)[]>? Prefetch { get; init; }

    /// <summary>Returns an epoch's order; null for a uniform shuffle.</summary>
    public EpochOrder? Shuffle(long seed, int epoch)
    {
        if (!IsLarge) return BlockShuffle.For(Count, RowBytes, seed, epoch, Prefetch);
        if (!Rules.SpreadsBatchesOverManyRanks) return BlockShuffle.Even(Count, RowBytes, seed, epoch, Prefetch);
        return new StratifiedShuffle(Count, RowBytes, seed, epoch, Prefetch).Read;
    }
}
