using System.Buffers;
using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Core.Numerics;
using static Skein.Data.Tables.Formats.PackedCells;

namespace Skein.Data.Tables.Formats;

/// <summary>Turns text cells into <see cref="PackedCells"/>, and reuses its buffers for each column. Not thread-safe.</summary>
internal sealed class CellPacker
{
    /// <summary>A block of a wider text file has so few rows that packing them costs more than parsing them again.</summary>
    public const int MaxColumns = 4096;

    private const long DigitLimit = 100_000_000_000_000_000;

    private readonly ArrayBufferWriter<char> characters = new();
    private readonly List<int> bounds = [];
    private (int Start, int Length)[] places = [];
    private long[] codes = [];

    // A hash table of the entries' indices, at most a quarter full.
    private int[] slots = [];
    private bool hasMissingWords;

    /// <summary>Returns the same cells in a form that outlives their batch. Typed cells have one already.</summary>
    public Cells Pack(Cells cells, int count)
    {
        if (cells.Packed is not null) return cells;
        if (cells.Typed is not null) return cells with { Written = null };
        if (codes.Length < count)
        {
            int size = (int)BitOperations.RoundUpToPowerOf2((uint)count);
            (codes, places, slots) = (new long[size], new (int, int)[size], new int[4 * size]);
        }

        if (characters.WrittenCount > 0) Array.Clear(slots);
        characters.ResetWrittenCount();
        bounds.Clear();
        bounds.AddRange(0, 0);
        hasMissingWords = false;
        return new PackedCells(Encode(cells, codes.AsSpan(0, count))).ToCells(cells.Numbers);
    }

    // A plain number is one that its code spells in the same way, unlike 007, .5 or +1. Returns -1 for other text.
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static long CodeOf(ReadOnlySpan<char> text, long digits, int decimals)
    {
        int sign = text[0] == '-' ? 1 : 0, whole = text.Length - sign - decimals - (decimals > 0 ? 1 : 0);
        bool isPlain = ((whole == 1) | (text[sign] > '0')) & (text[^1] >= '0');
        return isPlain ? (digits << Shift) + (sign * Flag) + decimals : -1;
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static long Scan(ReadOnlySpan<char> text, char mark)
    {
        (long digits, int decimals) = (0, 0);
        for (int at = text is ['-', _, ..] ? 1 : 0; at < text.Length; at++)
        {
            if (char.IsAsciiDigit(text[at]) && digits < DigitLimit / 10) digits = (digits * 10) + (text[at] - '0');
            else if (text[at] == mark && decimals == 0) decimals = text.Length - at - 1;
            else return -1;
        }

        return decimals < ShortDecimal.Powers.Length ? CodeOf(text, digits, decimals) : -1;
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private byte[] Encode(Cells cells, Span<long> found)
    {
        char mark = cells.Numbers.Mark == 0 ? '.' : cells.Numbers.Mark;
        char[]? block = cells.Locate?.Invoke(places);
        (long bits, int kinds) = (Missing, 0);
        for (int row = 0; row < found.Length; row++)
        {
            (int start, int length) = block is null ? default : places[row];
            long code = length > 0 && block![start] <= '9'
                && ShortDecimal.TryScan(block, start, length, mark, out long digits, out int decimals)
                ? CodeOf(block.AsSpan(start, length), digits, decimals)
                : -1;
            if (code < 0) code = Encode(cells, row, mark);
            (found[row], bits, kinds) = (code, bits | code, kinds | (1 << (int)(code & Entry)));
        }

        int width = (BitOperations.Log2((ulong)bits) / 8) + 1, textAt = Unsafe.SizeOf<Header>() + (sizeof(int) * bounds.Count);
        int codesAt = textAt + (sizeof(char) * characters.WrittenCount);
        byte[] bytes = GC.AllocateUninitializedArray<byte>(codesAt + (width * found.Length) + sizeof(long));
        MemoryMarshal.Write(bytes, new Header(found.Length, bounds.Count - 1, width, codesAt, kinds, mark, hasMissingWords));
        MemoryMarshal.AsBytes(CollectionsMarshal.AsSpan(bounds)).CopyTo(bytes.AsSpan(Unsafe.SizeOf<Header>()));
        MemoryMarshal.AsBytes(characters.WrittenSpan).CopyTo(bytes.AsSpan(textAt));
        for (int row = 0; row < found.Length; row++) MemoryMarshal.Write(bytes.AsSpan(codesAt + (row * width), sizeof(long)), found[row]);
        return bytes;
    }

    private long Encode(Cells cells, int row, char mark)
    {
        ReadOnlySpan<char> text = cells.Text!(row);
        if (!text.IsEmpty) return Scan(text, mark) is >= 0 and var number ? number : (IndexOf(text) << Shift) | Entry;
        if (cells.Written is null || cells.Written(row) is not [_, ..] word || !CellText.IsMissing(word)) return Missing;
        hasMissingWords = true;
        return (IndexOf(word) << Shift) | Missing;
    }

    private long IndexOf(ReadOnlySpan<char> text)
    {
        uint hash = 0;
        foreach (ulong four in MemoryMarshal.Cast<char, ulong>(text)) hash = BitOperations.Crc32C(hash, four);
        foreach (char next in text[(text.Length & ~3)..]) hash = BitOperations.Crc32C(hash, next);
        for (int at = (int)SplitMix64.Hash(hash); ; at++)
        {
            ref int index = ref slots[at & (slots.Length - 1)];
            if (index == 0)
            {
                text.CopyTo(characters.GetSpan(text.Length));
                characters.Advance(text.Length);
                bounds.Add(characters.WrittenCount);
                return index = bounds.Count - 2;
            }

            if (characters.WrittenSpan[bounds[index]..bounds[index + 1]].SequenceEqual(text)) return index;
        }
    }
}
