using System.Globalization;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Data.Series;

namespace Skein.Data.Preprocessing;

/// <summary>Reads what a split needs of every row that has a target: its class, a hash of its features, its group and its time.</summary>
/// <param name="features">The columns in which duplicates agree; none if duplicates do not matter.</param>
/// <param name="group">The group column, or null.</param>
/// <param name="time">The time column, or null.</param>
/// <param name="targets">Reads the target.</param>
internal sealed class RowScan(ColumnSpec[] features, ColumnSpec? group, ColumnSpec? time, TargetReader targets)
{
    /// <summary>The hash of a missing value.</summary>
    public const ulong Missing = 0;

    private const int RowsPerExchange = 1 << 15;

    /// <summary>Reads a table. Rows of test data with an unknown label are included, with the label -1.</summary>
    /// <param name="table">The table. Test data may lack the group and the time column.</param>
    /// <param name="inputs">The columns that other passes convert, which decide the bad rows that are skipped.</param>
    /// <exception cref="InvalidDataException">A row is bad.</exception>
    public IEnumerable<ScannedRow> Read(Table table, IEnumerable<ColumnSpec> inputs) => Read(table, inputs, features);

    /// <summary>Reads a table with other processes, each of which hashes its share of the columns.</summary>
    public IEnumerable<ScannedRow> Read(Table table, IEnumerable<ColumnSpec> inputs, ReadingGroup readers)
    {
        return readers.Size == 1 || features.Length == 0
            ? Read(table, inputs)
            : Read(table, inputs, readers.ShareOf(features)).Chunk(RowsPerExchange).SelectMany(Summed);

        ScannedRow[] Summed(ScannedRow[] rows)
        {
            byte[] own = MemoryMarshal.AsBytes(Array.ConvertAll(rows, static row => row.Print).AsSpan()).ToArray();
            var prints = new ulong[rows.Length];
            foreach (byte[] share in readers.AllGather(own))
            {
                if (share.Length != own.Length) throw ValidationSplit.Changed(table.Name);
                ReadOnlySpan<ulong> parts = MemoryMarshal.Cast<byte, ulong>(share);
                for (int row = 0; row < prints.Length; row++) prints[row] += parts[row];
            }

            return [.. rows.Select((row, at) => row with { Print = prints[at] })];
        }
    }

    /// <summary>Returns a hash of a cell that is the same in every process and file format.</summary>
    public static ulong HashOf(Column column, int row)
    {
        if (column.IsMissing(row)) return Missing;
        if (column.Kind is not (ColumnKind.Text or ColumnKind.Vector)) return HashOf(column.Numbers[row]);
        ulong hash = 1;
        if (column.Kind == ColumnKind.Text)
        {
            foreach (char letter in column.Texts[row]!) hash = ValidationSplit.Mix(hash + letter);
        }
        else
        {
            foreach (double number in column.Vectors[row]!) hash = ValidationSplit.Mix(hash + HashOf(number));
        }

        return hash;
    }

    /// <summary>Returns a number that orders a period such as 2024-03 or 2024-Q1; null for any other text.</summary>
    public static double? PeriodOf(string? text) =>
        TimeColumn.SplitPeriod(text ?? "") is (var year, not "", var number) ? (100 * year) + number : null;

    /// <summary>Returns a hash of a row's cells.</summary>
    public static ulong PrintOf(Column[] columns, int row) =>
        columns.Aggregate(0UL, (print, column) => ValidationSplit.Mix(print + HashOf(column, row)));

    /// <summary>Returns, for each row, the first row with the same hash; null if all differ. Sorts the hashes.</summary>
    /// <param name="hashes">A hash for each row. <see cref="Missing"/> equals no other.</param>
    /// <param name="largest">The most rows that may share a hash. If more do, they count as different.</param>
    public static int[]? FirstRows(Span<ulong> hashes, int largest)
    {
        int[] rows = [.. Enumerable.Range(0, hashes.Length)];
        hashes.Sort(rows.AsSpan());
        int[]? first = null;
        for (int start = 0, end = 1; end <= rows.Length; end++)
        {
            if (end < rows.Length && hashes[end] == hashes[start]) continue;
            if (end - start > 1 && end - start <= largest && hashes[start] != Missing)
            {
                first ??= [.. Enumerable.Range(0, rows.Length)];
                Array.Sort(rows, start, end - start);
                foreach (int row in rows.AsSpan(start..end)) first[row] = rows[start];
            }

            start = end;
        }

        return first;
    }

    private IEnumerable<ScannedRow> Read(Table table, IEnumerable<ColumnSpec> inputs, ColumnSpec[] share)
    {
        ColumnSpec[] specs =
        [
            .. share.Concat(table.Options.SkipBadRows ? inputs : []).Concat(new[] { group, time }.OfType<ColumnSpec>())
                .Where(spec => table.FindColumn(spec.Name) is not null).DistinctBy(static spec => spec.Name),
            targets.Spec,
        ];
        int groupAt = Array.FindIndex(specs, spec => spec.Name == group?.Name);
        int timeAt = Array.FindIndex(specs, spec => spec.Name == time?.Name);
        int first = share.Length == 0 ? 0 : Array.IndexOf(features, share[0]);
        foreach (TableBatch batch in table.Read(specs))
        {
            double[] labels = targets.Read(batch.Columns[^1]);
            ulong[] prints = new ulong[batch.RowCount], groups = new ulong[batch.RowCount];
            for (int column = 0; column < share.Length; column++) AddHashes(batch[column], first + column, prints);
            for (int row = 0; row < groups.Length && groupAt >= 0; row++) groups[row] = HashOf(batch[groupAt], row);
            for (int row = 0; row < batch.RowCount; row++)
            {
                if (double.IsNaN(labels[row])) continue;
                short label = targets.Spec.Kind == ColumnKind.Text ? (short)labels[row] : (short)0;
                yield return new(label, prints[row], groups[row], timeAt < 0 ? double.NaN : TimeOf(batch, timeAt, row));
            }
        }
    }

    // Adding 0 turns -0 into 0.
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static ulong HashOf(double number) =>
        double.IsNaN(number) ? Missing : ValidationSplit.Mix(BitConverter.DoubleToUInt64Bits(number + 0));

    // A sum, so that it does not matter which process adds a column.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void AddHashes(Column column, int index, ulong[] prints)
    {
        ulong salt = ValidationSplit.Mix((ulong)index);
        ReadOnlySpan<double> numbers = column.Kind == ColumnKind.Number ? column.Numbers : [];
        for (int row = 0; row < prints.Length; row++)
        {
            prints[row] += ValidationSplit.Mix(salt + (numbers.IsEmpty ? HashOf(column, row) : HashOf(numbers[row])));
        }
    }

    /// <summary>Returns a cell of a time column as a number; NaN if it is missing.</summary>
    public static double TimeOf(TableBatch batch, int at, int row)
    {
        Column column = batch[at];
        if (column.IsMissing(row)) return double.NaN;
        if (column.Kind != ColumnKind.Text) return column.Numbers[row];
        string text = column.Texts[row]!;
        if (PeriodOf(text) is { } period) return period;
        return double.TryParse(text, CultureInfo.InvariantCulture, out double number)
            ? number
            : throw new InvalidDataException(
                $"{batch.Locate(row)}: --time-column '{column.Name}' is '{text[..Math.Min(text.Length, 40)]}', but it must hold dates, "
                + "numbers, or periods such as 2024-03 and 2024-Q1");
    }
}

/// <summary>One row of a <see cref="RowScan"/>.</summary>
/// <param name="Label">Its class; 0 for regression.</param>
/// <param name="Print">The hash of its features.</param>
/// <param name="Group">The hash of its group.</param>
/// <param name="Time">Its time; NaN if it has none.</param>
internal readonly record struct ScannedRow(short Label, ulong Print, ulong Group, double Time);
