using System.Globalization;
using System.Numerics;
using System.Runtime.CompilerServices;
using Skein.Data.Series;
using Skein.Training;

namespace Skein.Data.Preprocessing;

/// <summary>Reads what a split needs of every row that has a target: its class, a hash of its features, its group and its time.</summary>
/// <param name="features">The columns in which duplicates agree; none if duplicates do not matter.</param>
/// <param name="group">The group columns, if any.</param>
/// <param name="time">The time column, or null.</param>
/// <param name="targets">Reads the target.</param>
internal sealed class RowScan(ColumnSpec[] features, string[] group, ColumnSpec? time, TargetReader targets)
{
    /// <summary>The hash of a missing value.</summary>
    public const ulong Missing = 0;

    /// <summary>Reads this rank's rows of a table, except those with an unknown label.</summary>
    /// <param name="table">The table. Test data may lack the group and the time column.</param>
    /// <param name="inputs">The columns that other passes convert, which decide the bad rows that are skipped.</param>
    /// <param name="capacity">The expected number of rows.</param>
    /// <param name="validation">The table's last files, or null.</param>
    /// <exception cref="InvalidDataException">A row is bad.</exception>
    public ScannedRows Read(Table table, IEnumerable<ColumnSpec> inputs, int capacity = 0, Table? validation = null)
    {
        ColumnSpec[] specs =
        [
            .. features.Concat(table.Options.SkipBadRows ? inputs : [])
                .Concat(group.Select(static name => new ColumnSpec(name, ColumnKind.Text))).Concat(time is null ? [] : [time])
                .Where(spec => table.FindColumn(spec.Name) is not null).DistinctBy(static spec => spec.Name),
            targets.Spec,
        ];
        int[] groupAt = Array.ConvertAll(group, name => Array.FindIndex(specs, spec => spec.Name == name));
        int timeAt = Array.FindIndex(specs, spec => spec.Name == time?.Name);
        short[] labels = [];
        ulong[]? prints = features.Length == 0 ? null : [], groups = groupAt is [] || groupAt.Contains(-1) ? null : [];
        double[]? times = timeAt < 0 ? null : [];
        (int count, int firstValidation, bool hasClasses) = (0, 0, targets.Spec.Kind == ColumnKind.Text);
        Resize(capacity);
        foreach (TableBatch batch in table.Read(specs))
        {
            double[] values = targets.Read(batch.Columns[^1]);
            var hashes = new ulong[batch.RowCount];
            for (int column = 0; column < features.Length; column++) AddHashes(batch[column], column, hashes);
            for (int row = 0; row < values.Length; row++)
            {
                if (double.IsNaN(values[row]) || (hasClasses && values[row] < 0)) continue;
                if (count == labels.Length) Resize((int)Math.Min(Array.MaxLength, (count * 3L / 2) + values.Length));
                prints?[count] = hashes[row];
                groups?[count] = GroupOf(batch, groupAt, row);
                times?[count] = TimeOf(batch, timeAt, row);
                labels[count++] = hasClasses ? (short)values[row] : (short)0;
            }

            if (validation?.Files.Contains(batch.File) != true) firstValidation = count;
        }

        Resize(count);
        return new(labels, prints, groups, times, firstValidation);

        void Resize(int rows)
        {
            Array.Resize(ref labels, rows);
            if (prints is not null) Array.Resize(ref prints, rows);
            if (groups is not null) Array.Resize(ref groups, rows);
            if (times is not null) Array.Resize(ref times, rows);
        }
    }

    /// <summary>Returns a hash of a cell that is the same in every process and file format.</summary>
    public static ulong HashOf(Column column, int row)
    {
        if (column.Kind == ColumnKind.Text) return HashOf(column.Texts[row]);
        if (column.IsMissing(row)) return Missing;
        if (column.Kind != ColumnKind.Vector) return HashOf(column.Numbers[row]);
        ulong hash = 1;
        foreach (double number in column.Vectors[row]!) hash = ValidationSplit.Mix(hash + HashOf(number));
        return hash;
    }

    /// <summary>Returns a number that orders a period such as 2024-03 or 2024-Q1; null for any other text.</summary>
    public static double? PeriodOf(string? text) =>
        TimeColumn.SplitPeriod(text ?? "") is (var year, not "", var number) ? (100 * year) + number : null;

    /// <summary>Returns a hash of a row's cells.</summary>
    public static ulong PrintOf(Column[] columns, int row) =>
        columns.Aggregate(0UL, (print, column) => ValidationSplit.Mix(print + HashOf(column, row)));

    // A group is missing only if all of its cells are.
    private static ulong GroupOf(TableBatch batch, int[] columns, int row)
    {
        ulong hash = Missing;
        foreach (int column in columns) hash = (hash * 0x9E3779B97F4A7C15) + HashOf(batch[column], row);
        return hash;
    }

    private static ulong HashOf(string? text)
    {
        if (string.IsNullOrEmpty(text)) return Missing;
        ulong hash = 1;
        foreach (char letter in text) hash = ValidationSplit.Mix(hash + letter);
        return hash;
    }

    // Adding 0 turns -0 into 0.
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static ulong HashOf(double number) =>
        double.IsNaN(number) ? Missing : ValidationSplit.Mix(BitConverter.DoubleToUInt64Bits(number + 0));

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void AddHashes(Column column, int index, ulong[] prints)
    {
        ulong salt = ValidationSplit.Mix((ulong)index);
        if (column.Coded is var (codes, values))
        {
            ulong[] hashes = Array.ConvertAll(values, HashOf);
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

/// <summary>The result of a <see cref="RowScan"/>. An array is null if its columns were not read.</summary>
/// <param name="Labels">Each row's class; 0 for regression.</param>
/// <param name="Prints">The hash of its features.</param>
/// <param name="Groups">The hash of its group.</param>
/// <param name="Times">Its time; NaN if it has none.</param>
/// <param name="FirstValidation">The number of rows before those of the validation files.</param>
internal sealed record ScannedRows(short[] Labels, ulong[]? Prints, ulong[]? Groups, double[]? Times, int FirstValidation);
