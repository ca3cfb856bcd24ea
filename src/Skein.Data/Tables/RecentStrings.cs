using System.Runtime.CompilerServices;

namespace Skein.Data.Tables;

/// <summary>Reuses the strings of short cells that repeat, which the garbage collector would otherwise move in every batch.</summary>
internal sealed class RecentStrings
{
    private const int SlotBits = 12, LongestCell = 24;
    private const uint GoldenRatio = 0x9E3779B1;

    private readonly string?[] slots = new string?[1 << SlotBits];

    /// <summary>Returns the cells as strings, with null for an empty one.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public string?[] Read(Cells cells, int count)
    {
        var texts = new string?[count];
        for (int row = 0; row < count; row++)
        {
            ReadOnlySpan<char> cell = cells.TextOf(row);
            if (!cell.IsEmpty) texts[row] = cell.Length > LongestCell ? cell.ToString() : Find(cell);
        }

        return texts;
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private string Find(ReadOnlySpan<char> cell)
    {
        uint hash = 0;
        foreach (char letter in cell) hash = (31 * hash) + letter;
        uint slot = (hash * GoldenRatio) >> (32 - SlotBits);
        if (slots[slot] is { } known && cell.SequenceEqual(known)) return known;
        return slots[slot] = cell.ToString();
    }
}
