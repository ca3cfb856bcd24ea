using System.Globalization;
using System.Numerics;
using System.Runtime.CompilerServices;
using Skein.Core.Numerics;
using Skein.Preprocessing.Series;

namespace Skein.Data.Preprocessing.Splitting;

/// <summary>Turns cells into hashes and numbers by which rows can be compared, grouped and sorted.</summary>
internal static class CellKeys
{
    /// <summary>The hash of a missing value.</summary>
    public const ulong Missing = 0;

    /// <summary>Returns a hash of a cell that is the same in every process and file format.</summary>
    public static ulong Hash(Column column, int row)
    {
        if (column.Kind == ColumnKind.Text) return Hash(column.Texts[row]);
        if (column.IsMissing(row)) return Missing;
        if (column.Kind != ColumnKind.Vector) return Hash(column.Numbers[row]);
        ulong hash = 1;
        foreach (double number in column.Vectors[row]!) hash = ValidationSplit.Mix(hash + Hash(number));
        return hash;
    }

    /// <summary>Returns a number that orders a period such as 2024-03 or 2024-Q1; null for any other text.</summary>
    public static double? ParsePeriod(string? text) =>
        TimeColumn.SplitPeriod(text ?? "") is (var year, not "", var number) ? (100 * year) + number : null;

    /// <summary>Adds the hash of a cell to that of a group, which starts as <see cref="Missing"/> and stays so if all cells are.</summary>
    public static ulong AddToGroup(ulong group, ulong cell) => (group * 0x9E3779B97F4A7C15) + cell;

    /// <summary>Returns the hash of a row's group.</summary>
    public static ulong HashGroup(IEnumerable<Column> columns, int row) =>
        columns.Aggregate(Missing, (group, column) => AddToGroup(group, Hash(column, row)));

    /// <summary>Returns a hash of a row's cells.</summary>
    public static ulong HashRow(Column[] columns, int row) =>
        columns.Aggregate(0UL, (print, column) => ValidationSplit.Mix(print + Hash(column, row)));

    /// <summary>Returns a cell's number, or a hash of its text; infinity if it has neither.</summary>
    public static double ReadKey(Column column, int row)
    {
        if (column.IsMissing(row) || column.Kind == ColumnKind.Vector) return double.PositiveInfinity;
        return column.Kind == ColumnKind.Text ? ToKey(column.Texts[row]!) : column.Numbers[row];
    }

    /// <summary>Returns a hash of a text that a double holds exactly.</summary>
    public static double ToKey(string text) => Hash(text) >> 11;

    /// <summary>Returns the rows in the order of their keys, and those with equal keys in a random order.</summary>
    public static int[] Order(double[] keys)
    {
        int[] rows = [.. Enumerable.Range(0, keys.Length)];
        Array.Sort(rows, Compare);
        return rows;

        [MethodImpl(MethodImplOptions.AggressiveOptimization)]
        int Compare(int one, int other) => keys[one] != keys[other]
            ? keys[one].CompareTo(keys[other])
            : ValidationSplit.Mix((ulong)one).CompareTo(ValidationSplit.Mix((ulong)other));
    }

    /// <summary>Returns the hash of a text cell.</summary>
    public static ulong Hash(string? text)
    {
        if (string.IsNullOrEmpty(text)) return Missing;
        ulong hash = 1;
        foreach (char letter in text) hash = ValidationSplit.Mix(hash + letter);
        return hash;
    }

    // Adding 0 turns -0 into 0.
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static ulong Hash(double number) =>
        double.IsNaN(number) ? Missing : ValidationSplit.Mix(BitConverter.DoubleToUInt64Bits(number + 0));

    /// <summary>Adds a column, which has the given index among the compared ones, to the hash of each row.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static void AddHashes(Column column, int index, ulong[] prints)
    {
        ulong salt = ValidationSplit.Mix((ulong)index);
        if (column.Coded is var (codes, values))
        {
            ulong[] hashes = Array.ConvertAll(values, Hash);
            for (int row = 0; row < prints.Length; row++) prints[row] += ValidationSplit.Mix(salt + hashes[codes[row]]);
            return;
        }

        ReadOnlySpan<double> numbers = column.Kind is ColumnKind.Text or ColumnKind.Vector ? [] : column.Numbers;
        int done = 0;
        for (; done + Vector<double>.Count <= numbers.Length; done += Vector<double>.Count)
        {
            Vector<double> cells = new Vector<double>(numbers[done..]) + Vector<double>.Zero;
            var hashes = Vector.AndNot(SplitMix64.HashEach(Vector.AsVectorUInt64(cells)), Vector.AsVectorUInt64(Vector.IsNaN(cells)));
            (new Vector<ulong>(prints, done) + SplitMix64.HashEach(hashes + new Vector<ulong>(salt))).CopyTo(prints, done);
        }

        for (int row = done; row < prints.Length; row++)
        {
            prints[row] += ValidationSplit.Mix(salt + (numbers.IsEmpty ? Hash(column, row) : Hash(numbers[row])));
        }
    }

    /// <summary>Returns a cell of a time column as a number; NaN if it is missing.</summary>
    public static double ReadTime(TableBatch batch, Column column, int row)
    {
        if (column.IsMissing(row)) return double.NaN;
        if (column.Kind != ColumnKind.Text) return column.Numbers[row];
        string text = column.Texts[row]!;
        if (ParsePeriod(text) is { } period) return period;
        return double.TryParse(text, CultureInfo.InvariantCulture, out double number)
            ? number
            : throw new InvalidDataException(
                $"{batch.Locate(row)}: --time-column '{column.Name}' is '{text[..Math.Min(text.Length, 40)]}', but it must hold dates, "
                + "numbers, or periods such as 2024-03 and 2024-Q1");
    }
}
