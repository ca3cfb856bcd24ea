using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Collectives;

namespace Skein.Workloads.Recommending;

/// <summary>An entry of a sparse row. Read as one little-endian <see cref="long"/>, cells sort by index and then by weight.</summary>
/// <param name="Weight">The strength of the interaction, 0 or more.</param>
/// <param name="Index">The item in a user's row, or the user in an item's.</param>
[StructLayout(LayoutKind.Sequential)]
internal readonly record struct Cell(float Weight, int Index);

/// <summary>Consecutive rows of a sparse matrix, in the compressed sparse row (CSR) format.</summary>
/// <param name="First">The index of the first row in the whole matrix.</param>
/// <param name="Starts">The position of each row's first cell, followed by the number of cells.</param>
/// <param name="Cells">The cells of all rows. The array may be longer.</param>
internal sealed record SparseRows(int First, int[] Starts, Cell[] Cells)
{
    /// <summary>The index of the row after the last.</summary>
    public int End => First + Starts.Length - 1;

    public int CellCount => Starts[^1];

    public Span<Cell> this[int row] => Cells.AsSpan(Starts[row - First]..Starts[row - First + 1]);
}

/// <summary>
/// Shards the rows of a sparse matrix over the ranks, and sends each cell to the rank that owns its row. The rows' sizes are known in
/// advance, so a rank holds only its own cells and those of one round.
/// </summary>
internal sealed class RowExchange
{
    private readonly ProcessGroup? group;
    private readonly int[] bounds, next;
    private readonly List<int>[] outgoing;
    private readonly SparseRows own;
    private readonly string source;
    private int[] sent = [], received = [];

    /// <param name="group">The ranks; null for one process alone.</param>
    /// <param name="sizes">The number of cells in every row.</param>
    /// <param name="rowCost">The work that a row takes beside that of its cells, counted in cells.</param>
    /// <param name="source">The data's name, for errors.</param>
    /// <exception cref="InvalidDataException">A rank's share does not fit into an array.</exception>
    public RowExchange(ProcessGroup? group, int[] sizes, int rowCost, string source)
    {
        (this.group, this.source) = (group, source);
        (int rank, int ranks) = (group?.Rank ?? 0, group?.WorldSize ?? 1);
        long total = sizes.Sum(size => (long)size + rowCost), done = 0;
        bounds = new int[ranks + 1];
        for (int owner = 0, row = 0; owner < ranks; bounds[++owner] = row)
        {
            long cells = 0;
            for (; row < sizes.Length && (owner == ranks - 1 || done * ranks < total * (owner + 1)); row++)
            {
                (done, cells) = (done + sizes[row] + rowCost, cells + sizes[row]);
            }

            if (cells > Array.MaxLength)
            {
                throw new InvalidDataException($"{source} has over {Array.MaxLength:N0} interactions for one worker: use more workers");
            }
        }

        var starts = new int[bounds[rank + 1] - bounds[rank] + 1];
        for (int row = 1; row < starts.Length; row++) starts[row] = starts[row - 1] + sizes[bounds[rank] + row - 1];
        (own, next) = (new(bounds[rank], starts, new Cell[starts[^1]]), starts[..^1]);
        outgoing = [.. Enumerable.Range(0, ranks).Select(static _ => new List<int>())];
    }

    /// <summary>The number of rows that each rank owns.</summary>
    public int[] Shares => [.. bounds.Zip(bounds.Skip(1), static (first, end) => end - first)];

    /// <summary>Queues a cell of any row.</summary>
    public void Add(int row, Cell cell)
    {
        if (row >= own.First && row < own.End)
        {
            Place(row, cell);
            return;
        }

        int owner = 0;
        while (row >= bounds[owner + 1]) owner++;
        outgoing[owner].AddRange([row, cell.Index, BitConverter.SingleToInt32Bits(cell.Weight)]);
    }

    /// <summary>Delivers the queued cells. All ranks call it equally often.</summary>
    public void Flush()
    {
        if (group is not { WorldSize: > 1 }) return;
        int[] sendCounts = Array.ConvertAll(outgoing, static part => part.Count), receiveCounts = new int[outgoing.Length];
        group.AllToAll<int>(sendCounts, receiveCounts);
        (int sending, int receiving) = (sendCounts.Sum(), receiveCounts.Sum());
        if (sent.Length < sending) sent = new int[2 * sending];
        if (received.Length < receiving) received = new int[2 * receiving];
        for (int owner = 0, at = 0; owner < outgoing.Length; at += sendCounts[owner++])
        {
            outgoing[owner].CopyTo(sent, at);
            outgoing[owner].Clear();
        }

        group.AllToAll<int>(sent.AsSpan(0, sending), received.AsSpan(0, receiving), sendCounts, receiveCounts);
        for (int at = 0; at < receiving; at += 3)
        {
            Place(received[at], new(BitConverter.Int32BitsToSingle(received[at + 2]), received[at + 1]));
        }
    }

    /// <summary>Returns this rank's rows, each sorted, so that they do not depend on the order in which the cells arrived.</summary>
    /// <exception cref="InvalidDataException">A row does not have the size that was announced.</exception>
    public SparseRows Finish()
    {
        if (!next.AsSpan().SequenceEqual(own.Starts.AsSpan(1))) throw Changed(source);
        for (int row = own.First; row < own.End; row++) MemoryMarshal.Cast<Cell, long>(own[row]).Sort();
        return own;
    }

    public static InvalidDataException Changed(string source) =>
        new($"{source} has changed while it was read, or differs between the hosts: give every worker the same data");

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private void Place(int row, Cell cell)
    {
        ref int position = ref next[row - own.First];
        if (position == own.Starts[row - own.First + 1]) throw Changed(source);
        own.Cells[position++] = cell;
    }
}
