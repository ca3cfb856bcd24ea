using Skein.Core.Numerics;

namespace Skein.Workloads.Recovery;

/// <summary>
/// Assigns every rank rows from all over a table. Each run of as many rows as a batch has is cut into the ranks' shares. A hash chooses the
/// rank that starts a run, so that no period in the data favors a rank. Similar shares give similar deals. Immutable.
/// </summary>
internal sealed class RowDeal
{
    private readonly BatchPartition shares;

    // In a run that rank 0 starts: the offset of each rank's first row, and the rank at each offset.
    private readonly int[] starts;
    private readonly int[] ranks;

    public RowDeal(BatchPartition shares)
    {
        this.shares = shares;
        ranks = [.. shares.Counts.SelectMany(static (count, rank) => Enumerable.Repeat(rank, count))];
        starts = new int[shares.Counts.Count];
        for (int rank = 1; rank < starts.Length; rank++) starts[rank] = starts[rank - 1] + shares.Counts[rank - 1];
    }

    public int FindRank(int row)
    {
        (int run, int offset) = Math.DivRem(row, shares.Total);
        return ranks[(offset + FindRotation(run)) % shares.Total];
    }

    /// <summary>Returns the number of a rank's rows that precede a row.</summary>
    public int CountBefore(int row, int rank)
    {
        (int run, int offset) = Math.DivRem(row, shares.Total);
        int start = (starts[rank] - FindRotation(run) + shares.Total) % shares.Total;
        int share = shares.Counts[rank];
        return (run * share) + Math.Clamp(offset - start, 0, share);
    }

    private int FindRotation(int run) => starts[SplitMix64.Hash((ulong)run) % (ulong)starts.Length];
}
