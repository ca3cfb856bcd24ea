using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Apache.Arrow.Types;
using Skein.Core.Numerics;
using Skein.Data;
using Skein.Data.Tables.Formats;

namespace Skein.Jobs.Records.Mapping;

/// <summary>
/// A hash of everything that a function can see of a part's rows. It does not depend on their files, line numbers or batches. Receipts
/// store it, so a change to this class repeats their parts after the next change of the input.
/// </summary>
internal sealed class RowDigest(int columns)
{
    private readonly ulong[] values = new ulong[columns];
    private readonly ulong[] details = new ulong[columns];
    private readonly ulong[] sources = new ulong[columns];
    private long skipped;

    public long Rows { get; private set; }

    /// <summary>Adds converted rows, which are the <paramref name="storedRows"/> of the stored cells; null for all.</summary>
    public void Add(TableBatch batch, Cells[] stored, int[]? storedRows)
    {
        Rows += batch.RowCount;
        skipped += batch.SkippedRows;
        for (int at = 0; at < values.Length; at++)
        {
            values[at] = AddValues(values[at], batch[at]);
            details[at] = AddDetails(details[at], batch[at], stored[at], storedRows);
            if (stored[at].Source is { } source) sources[at] = AddSource(sources[at], batch[at], source, storedRows);
        }
    }

    public string Finish() => $"{values.Concat(details).Concat(sources).Aggregate(Mix(Mix(0, Rows), skipped), MixHash):x16}";

    // After opening many files, tiered compilation would reach these loops late.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static ulong AddValues(ulong hash, Column column)
    {
        switch (column.Kind)
        {
            case ColumnKind.Text:
                foreach (string? text in column.Texts) hash = text is null ? Mix(hash, -1) : MixText(hash, text);
                return hash;
            case ColumnKind.Vector:
                foreach (double[]? vector in column.Vectors) hash = MixNumbers(Mix(hash, vector?.Length ?? -1), vector);
                return hash;
            case ColumnKind.WholeNumber:
                foreach (long? integer in column.Integers) hash = Mix(hash, integer ?? 0) + (integer is null ? 1UL : 0);
                return hash;
            default:
                return MixNumbers(hash, column.Numbers);
        }
    }

    // Members also read what the conversion drops: long digits, offsets from UTC, and words such as None.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static ulong AddDetails(ulong hash, Column column, Cells stored, int[]? storedRows)
    {
        if (stored.Typed is { Kind: ColumnKind.WholeNumber } integers)
        {
            return AddValues(hash, storedRows is null ? integers : integers.Take(storedRows));
        }

        if (stored.Typed is { Kind: not ColumnKind.DateTime }) return hash;
        ulong zone = MixText(0, stored.Zone?.Id);
        for (int row = 0; row < column.Length; row++)
        {
            int at = storedRows?[row] ?? row;
            if (stored.Typed is not null) hash = MixText(hash ^ zone, stored.Exact?.Invoke(at));
            else if (column.Kind != ColumnKind.Text) hash = MixText(hash, stored.TextOf(at));
            else if (column.IsMissing(row)) hash = MixText(hash, stored.MissingWordAt(at));
        }

        return hash;
    }

    // Only the file's own values have all digits of times and of listed integers, and tell NaN and "" from null.
    private static ulong AddSource(ulong hash, Column column, ArrowRows source, int[]? storedRows)
    {
        bool hasMoreDigits = source.Data.DataType is TimeBasedType or NestedType;
        for (int row = 0; row < column.Length; row++)
        {
            if (hasMoreDigits || column.IsMissing(row)) hash = MixSource(hash, source[storedRows?[row] ?? row]);
        }

        return hash;
    }

    private static ulong MixSource(ulong hash, ArrowRun value)
    {
        if (value.IsNull) return Mix(hash, -1);
        if (value.Data!.DataType is FixedWidthType { BitWidth: 64 }) return Mix(Mix(hash, 0), value.Read<long>());
        if (value.Data.DataType is not (ListType or LargeListType or FixedSizeListType)) return Mix(hash, 0);
        ArrowRun elements = value.ReadElements();
        bool hasFloats = elements.Data!.DataType is FloatingPointType;
        if (hasFloats && elements.HasNoNulls) return hash;
        for (int at = 0; at < elements.Count; at++)
        {
            if (!hasFloats || elements[at].IsNull) hash = MixSource(Mix(hash, at), elements[at].Decode());
        }

        return hash;
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static ulong MixNumbers(ulong hash, ReadOnlySpan<double> numbers)
    {
        foreach (long bits in MemoryMarshal.Cast<double, long>(numbers)) hash = Mix(hash, bits);
        return hash;
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static ulong MixText(ulong hash, ReadOnlySpan<char> text)
    {
        const int CharsInWord = sizeof(long) / sizeof(char);
        foreach (long word in MemoryMarshal.Cast<char, long>(text)) hash = Mix(hash, word);
        long rest = text.Length;
        foreach (char last in text[^(text.Length % CharsInWord)..]) rest = (rest << 16) | last;
        return Mix(hash, rest);
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static ulong Mix(ulong hash, long word) => MixHash(hash, unchecked((ulong)word));

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static ulong MixHash(ulong hash, ulong word) => SplitMix64.Hash(hash ^ word);
}
