using System.Runtime.CompilerServices;
using Skein.Collectives;

namespace Skein.Workloads.Recommending;

/// <summary>The interactions of one rank's users, with one cell for each pair of a user and an item.</summary>
/// <param name="Training">The pairs to learn from. Repeated rows add their weights.</param>
/// <param name="HeldOut">The pairs that the log's rule holds out.</param>
/// <param name="Test">The pairs that only the test data has.</param>
/// <param name="Shares">The number of users on each rank.</param>
internal sealed record InteractionShard(SparseRows Training, SparseRows HeldOut, SparseRows Test, int[] Shares)
{
    // Until the rows are merged, a cell's index holds the item and, in its low bits, the side of the split.
    private const int SideBits = 2, TrainingSide = 0, HeldOutSide = 1, TestSide = 2, CellsPerRound = 1 << 17;

    /// <summary>Reads the rows, with each rank converting a share of them and sending them to their owners. All ranks call it.</summary>
    /// <param name="log">The interactions.</param>
    /// <param name="group">The ranks; null for one process alone.</param>
    /// <param name="rowCost">The work that a user takes beside that of their interactions, counted in interactions.</param>
    /// <param name="holdsOut">False to train on the pairs that the log holds out, too.</param>
    /// <exception cref="InvalidDataException">The data has changed.</exception>
    public static InteractionShard Read(InteractionLog log, ProcessGroup? group = null, int rowCost = 0, bool holdsOut = true)
    {
        string name = log.Data.Table.Name;
        var exchange = new RowExchange(group, log.Sizes, rowCost, name);
        (IdentifierIndex users, IdentifierIndex items) = (IdentifierIndex.Of(log.Users), IdentifierIndex.Of(log.Items));
        (int rank, int ranks) = (group?.Rank ?? 0, group?.WorldSize ?? 1);
        (int User, int Item)[] found = [];
        log.Data.Read(rank, ranks, (rows, _, _) => Add(rows, isTest: false), exchange.Flush);
        log.Test?.Read(rank, ranks, (rows, _, _) => Add(rows, isTest: true), exchange.Flush);
        return Merge(exchange.Finish(), exchange.Shares);

        // Short loops let the processor wait for several cache misses at once.
        [MethodImpl(MethodImplOptions.AggressiveOptimization)]
        void Add(ReadOnlySpan<Interaction> rows, bool isTest)
        {
            if (found.Length < rows.Length) found = new (int, int)[2 * rows.Length];
            for (int at = 0; at < rows.Length; at++) found[at] = (users.Find(rows[at].User), items.Find(rows[at].Item));
            for (int at = 0; at < rows.Length; at++)
            {
                if (found[at] is (-1, _) or (_, -1)) throw RowExchange.Changed(name);
                int side = isTest ? TestSide : holdsOut && log.IsHeldOut(rows[at]) ? HeldOutSide : TrainingSide;
                found[at].Item = (found[at].Item << SideBits) | side;
            }

            for (int at = 0; at < rows.Length; at++) exchange.Add(found[at].User, new(rows[at].Weight, found[at].Item));
        }
    }

    /// <summary>Shards the training pairs of positive weight by item. All ranks call it.</summary>
    /// <returns>This rank's items, the number of items on each rank, and the number of users of every item.</returns>
    public (SparseRows Items, int[] Shares, int[] Popularity) Transpose(InteractionLog log, ProcessGroup group, int rowCost)
    {
        var popularity = new int[log.Catalog.Length];
        foreach (Cell cell in Training.Cells.AsSpan(0, Training.CellCount)) popularity[cell.Index] += cell.Weight > 0 ? 1 : 0;
        group.AllReduce(popularity.AsSpan());
        var exchange = new RowExchange(group, popularity, rowCost, log.Data.Table.Name);
        long rounds = 1 + (log.Rows / group.WorldSize / CellsPerRound);
        for (int round = 1, user = Training.First; round <= rounds; round++)
        {
            for (; user < Training.First + ((Training.End - Training.First) * (long)round / rounds); user++)
            {
                foreach (Cell cell in Training[user])
                {
                    if (cell.Weight > 0) exchange.Add(cell.Index, cell with { Index = user });
                }
            }

            exchange.Flush();
        }

        return (exchange.Finish(), exchange.Shares, popularity);
    }

    // A pair belongs to the first side on which it has a row, so none is both learned from and scored.
    private static InteractionShard Merge(SparseRows rows, int[] shares)
    {
        int[][] starts = [new int[rows.Starts.Length], new int[rows.Starts.Length], new int[rows.Starts.Length]];
        List<Cell> heldOut = [], test = [];
        int kept = 0;
        for (int user = rows.First; user < rows.End; user++)
        {
            Span<Cell> cells = rows[user];
            for (int at = 0; at < cells.Length;)
            {
                (int first, double weight) = (cells[at].Index, 0);
                for (; at < cells.Length && cells[at].Index >> SideBits == first >> SideBits; at++)
                {
                    if (cells[at].Index == first) weight += cells[at].Weight;
                }

                var merged = new Cell((float)Math.Min(weight, float.MaxValue), first >> SideBits);
                int side = first - (merged.Index << SideBits);
                if (side == TrainingSide) rows.Cells[kept++] = merged;
                else if (weight > 0) (side == HeldOutSide ? heldOut : test).Add(merged);
            }

            int next = user - rows.First + 1;
            (starts[TrainingSide][next], starts[HeldOutSide][next], starts[TestSide][next]) = (kept, heldOut.Count, test.Count);
        }

        return new(
            rows with { Starts = starts[TrainingSide] }, new(rows.First, starts[HeldOutSide], [.. heldOut]),
            new(rows.First, starts[TestSide], [.. test]), shares);
    }
}
