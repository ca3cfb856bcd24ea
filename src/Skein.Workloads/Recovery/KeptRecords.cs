using Skein.Data;
using Skein.Data.Tables.Shares;

namespace Skein.Workloads.Recovery;

/// <summary>
/// Keeps data that the ranks divide by key, such as series or users, from one generation of an elastic job to the next. The rows of one key
/// may lie anywhere in the files, so a lost share cannot be read alone. Instead, each rank holds a copy of a share of the next host.
/// Not thread-safe.
/// </summary>
/// <typeparam name="TOutline">What all ranks know of the data. A new rank gets it as JSON.</typeparam>
internal sealed class KeptRecords<TOutline> : KeptData
    where TOutline : class
{
    private Whole? whole;

    // Ranges of the words of all ranks' records, this rank's own first.
    private Piece[] pieces = [];

    /// <summary>Takes the records that the ranks have prepared, unless they are too large. Collective.</summary>
    public void Keep(TOutline outline, RecordWriter records, TaskOptions options)
    {
        Dispose();
        ReadingGroup group = options.Group;
        if (group.Concat(records.HasOverflowed).Contains(true)) return;
        long[] own = records.ToArray();
        long[] starts = group.Starts(own.Length);
        if (starts[^1] > Array.MaxLength) return;

        whole = new(outline, (int)starts[^1]);
        pieces = [new((int)starts[group.Rank], own)];
        TryMove(Array.ConvertAll(starts, static start => (int)start), options);
    }

    /// <summary>Divides the kept records among new ranks, and returns those of this rank in order. Collective.</summary>
    /// <param name="options">Has the ranks.</param>
    /// <param name="open">Opens the job's tables, which are compared if a rank joins.</param>
    /// <returns>Null if the data must be prepared, because no rank has it, or a share was lost together with its copy.</returns>
    /// <exception cref="InvalidDataException">A rank that joins has other files.</exception>
    public (TOutline Outline, PackedRecord[] Records)? Recover(TaskOptions options, Func<Table[]> open)
    {
        ReadingGroup group = options.Group;
        bool[] haveRecords = group.Concat(whole is not null);
        int teller = Array.IndexOf(haveRecords, true);
        if (teller < 0) return null;
        if (haveRecords.Contains(false))
        {
            Table[] tables = group.Together(open);
            DataCopies.CheckSplitFiles(group, tables[0].Name, hasTest: tables.Length > 1, hasValidation: false);
            foreach (Table table in tables) table.CheckCopies(group);
            whole = group.AllGather(group.Rank == teller ? whole : null)[teller];
        }

        int[] starts = FindStarts(group);
        if (TryMove(starts, options)) return (whole!.Outline, [.. PackedRecord.Enumerate(pieces[0].Words)]);
        Dispose();
        return null;
    }

    public override void Dispose()
    {
        whole = null;
        pieces = [];
    }

    /// <summary>Returns the first word of each rank's new share, followed by the end of the last.</summary>
    private int[] FindStarts(ReadingGroup group)
    {
        var starts = new int[group.Size + 1];
        starts.AsSpan(1).Fill(whole!.Words);
        foreach (Piece piece in pieces)
        {
            foreach (PackedRecord record in PackedRecord.Enumerate(piece.Words))
            {
                int owner = group.OwnerOf(record.Place);
                starts[owner] = Math.Min(starts[owner], piece.First + record.Start);
            }
        }

        int[][] seen = group.Gather(starts);
        // A rank that owns no record starts where the next one does.
        for (int rank = group.Size - 1; rank > 0; rank--) starts[rank] = Math.Min(starts[rank + 1], seen.Min(other => other[rank]));
        return starts;
    }

    // The old pieces stay until the new ones are complete, so another failure meanwhile loses nothing more.
    private bool TryMove(int[] starts, TaskOptions options)
    {
        ReadingGroup group = options.Group;
        int[] ranks = [group.Rank, FindNeighbour(group, options.Workers.Local)];
        RowSpan[] wanted = [.. ranks.Distinct().Select(rank => new RowSpan(starts[rank], starts[rank + 1] - starts[rank]))];
        var transfer = RangeTransfer.Plan(group, Array.ConvertAll(pieces, static piece => piece.Range), wanted);
        if (transfer.Gaps.Count > 0) return false;

        Piece[] moved = Array.ConvertAll(wanted, static range => new Piece(range.First, new long[range.Count]));
        transfer.Run(
            stride: 1,
            read: range => ViewFrom(pieces, range.First)[..range.Count].ToArray(),
            write: (first, words) => words.CopyTo(ViewFrom(moved, first)));
        pieces = moved;
        return true;
    }

    private static Span<long> ViewFrom(Piece[] pieces, int word)
    {
        Piece found = pieces.First(piece => piece.Range.Contains(word));
        return found.Words.AsSpan(word - found.First);
    }

    private sealed record Whole(TOutline Outline, int Words);

    private sealed record Piece(int First, long[] Words)
    {
        public RowSpan Range => new(First, Words.Length);
    }
}
