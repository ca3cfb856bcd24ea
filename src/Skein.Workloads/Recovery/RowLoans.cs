using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.Recovery;

/// <summary>
/// Gives divided data unequal shares of the batch. A rank computes the samples that it holds, so a slow rank lends the end of its range to
/// faster ones, and only those rows travel. The ranges themselves stay, for scoring and for elastic recovery.
/// </summary>
/// <param name="rows">The divided data, for which <see cref="CanMove"/> holds.</param>
/// <param name="peers">Its owners.</param>
/// <param name="folder">The folder for the borrowed rows.</param>
internal sealed class RowLoans(Dataset<(Tensor Features, Tensor Labels)> rows, ReadingGroup peers, string folder) : IDisposable
{
    private BorrowedRows? borrowed;

    /// <summary>Returns whether data is divided, and its rows can move. The answer is the same on every rank.</summary>
    public static bool CanMove(Dataset<(Tensor Features, Tensor Labels)> rows)
    {
        // The tensors of tokens differ in length, and are many times larger than their cache entries.
        if (rows is TokenDataset || rows.RowPartition is not { } division) return false;
        bool allHaveRows = Enumerable.Range(0, division.Ranks).All(rank => division.RangeOf(rank).Count > 0);
        bool isFixed = rows is PartitionedDataset<(Tensor, Tensor)> || ReferenceEquals(rows.ForEpoch(0, 0), rows);
        return allHaveRows && (isFixed || rows is IMovableRows);
    }

    public static void ReportNoRoom(string problem) =>
        NoticeLog.Raise(NoticeCode.Storage, $"balancing has stopped, because {problem}");

    /// <summary>Moves rows until each rank holds its share of them. The previous result must no longer be read. Collective.</summary>
    /// <returns>The data to train on; null, with the previous result intact, if a rank has no room.</returns>
    public Dataset<(Tensor Features, Tensor Labels)>? Move(BatchPartition shares)
    {
        (RowSpan kept, RowSpan[] wanted) = Plan(rows.RowPartition!, shares);
        IMovableRows source = IMovableRows.Of(rows);
        int rowBytes = source.MeasureRow();
        BorrowedRows? previous = borrowed;
        BorrowedRows? next = BorrowedRows.Reserve(wanted, rowBytes, folder, peers, ReportNoRoom);
        if (next is null) return null;

        using (previous)
        {
            borrowed = next;
            var transfer = RangeTransfer.Plan(peers, [rows.Owned, .. previous?.Spans ?? []], wanted);
            transfer.Run(rowBytes, Read, next.Write);
        }

        return new BalancedRows(rows, kept, next);

        byte[] Read(RowSpan span)
        {
            if (previous?.Contains(span.First) != true) return source.ReadRows([.. Enumerable.Range(span.First, span.Count)]);
            var bytes = new byte[span.Count * rowBytes];
            previous.Read(span.First, bytes);
            return bytes;
        }
    }

    public void Dispose() => borrowed?.Dispose();

    /// <summary>Returns the rows that this rank keeps and borrows. They depend on the shares alone, so a replay finds the same.</summary>
    private static (RowSpan Kept, RowSpan[] Borrowed) Plan(RowPartition division, BatchPartition shares)
    {
        IReadOnlyList<int> targets = shares.ScaleTo((int)division.Starts[^1]).Counts;
        List<RowSpan> spare = [];
        long takenByEarlierRanks = 0;
        for (int rank = 0; rank < division.Ranks; rank++)
        {
            RowSpan owned = division.RangeOf(rank);
            if (owned.Count > targets[rank]) spare.Add(new(owned.First + targets[rank], owned.Count - targets[rank]));
            else if (rank < division.Rank) takenByEarlierRanks += targets[rank] - owned.Count;
        }

        RowSpan local = division.RangeOf(division.Rank);
        int missing = targets[division.Rank] - local.Count;
        List<RowSpan> wanted = [];
        foreach (RowSpan span in spare)
        {
            int skipped = (int)Math.Min(takenByEarlierRanks, span.Count);
            takenByEarlierRanks -= skipped;
            int taken = Math.Min(missing, span.Count - skipped);
            if (taken <= 0) continue;
            wanted.Add(new(span.First + skipped, taken));
            missing -= taken;
        }

        return (local with { Count = Math.Min(local.Count, targets[division.Rank]) }, [.. wanted]);
    }

    private sealed class BalancedRows(Dataset<(Tensor Features, Tensor Labels)> source, RowSpan kept, BorrowedRows borrowed)
        : Dataset<(Tensor Features, Tensor Labels)>
    {
        private readonly IMovableRows movable = IMovableRows.Of(source);

        public override int Count => source.Count;

        internal override RowPartition? RowPartition => source.RowPartition;

        internal override bool IsInMemory => source.IsInMemory;

        internal override bool MayBeRandom => source.MayBeRandom;

        public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device) =>
            movable.Gather(samples, borrowed, device);

        internal override int KeepLocal(Span<long> samples)
        {
            int count = 0;
            foreach (long sample in samples)
            {
                if (kept.Contains((int)sample) || borrowed.Contains(sample)) samples[count++] = sample;
            }

            return count;
        }

        protected internal override Dataset<(Tensor Features, Tensor Labels)> ForEpoch(long seed, int epoch) =>
            new BalancedRows(source.ForEpoch(seed, epoch), kept, borrowed);
    }
}
