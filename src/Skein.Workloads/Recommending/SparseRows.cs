using System.Runtime.InteropServices;

namespace Skein.Workloads.Recommending;

/// <summary>An entry of a sparse row. Read as one little-endian <see cref="long"/>, cells sort by index and then by weight.</summary>
/// <param name="Weight">The strength of the interaction, 0 or more.</param>
/// <param name="Index">The item in a user's row, or the user in an item's.</param>
[StructLayout(LayoutKind.Sequential)]
internal readonly record struct Cell(float Weight, int Index);

/// <summary>A matrix in the compressed sparse row (CSR) format.</summary>
/// <param name="Starts">The position of each row's first cell, followed by the end of the last row.</param>
/// <param name="Cells">The cells of all rows. The array may be longer.</param>
internal sealed record SparseRows(int[] Starts, Cell[] Cells)
{
    public int Count => Starts.Length - 1;

    public Span<Cell> this[int row] => Cells.AsSpan(Starts[row]..Starts[row + 1]);

    /// <summary>Returns rows of the given sizes, which are blank unless their cells are given.</summary>
    public static SparseRows Of(int[] sizes, Cell[]? cells = null)
    {
        var starts = new int[sizes.Length + 1];
        for (int row = 0; row < sizes.Length; row++) starts[row + 1] = starts[row] + sizes[row];
        return new(starts, cells ?? new Cell[starts[^1]]);
    }

    public int[] Sizes() => [.. Enumerable.Range(0, Count).Select(row => this[row].Length)];

    /// <summary>Returns the cells of positive weight by column, each column in the order of the rows.</summary>
    public SparseRows Transpose(int columns)
    {
        var sizes = new int[columns];
        foreach (Cell cell in Cells.AsSpan(Starts[0]..Starts[^1])) sizes[cell.Index] += cell.Weight > 0 ? 1 : 0;
        SparseRows result = Of(sizes);
        int[] next = result.Starts[..^1];
        for (int row = 0; row < Count; row++)
        {
            foreach (Cell cell in this[row])
            {
                if (cell.Weight > 0) result.Cells[next[cell.Index]++] = cell with { Index = row };
            }
        }

        return result;
    }
}
