using Skein.Data.Tables.Writing;

namespace Skein.Data;

/// <summary>The representation in which a column's cells are read or written.</summary>
public enum ColumnKind
{
    /// <summary>Float64 values in <see cref="Column.Numbers"/>. True and false are read as 1 and 0. Infinities are kept.</summary>
    Number,

    /// <summary>Strings in <see cref="Column.Texts"/>, spelled as in the file: "01", "TRUE" and "1.0" are not converted.</summary>
    Text,

    /// <summary>1 and 0 in <see cref="Column.Numbers"/>, read from true/false, yes/no, t/f, y/n or 1/0 in any letter case.</summary>
    Boolean,

    /// <summary>Seconds since 1970-01-01 UTC in <see cref="Column.Numbers"/>. A time without an offset is taken as UTC.</summary>
    DateTime,

    /// <summary>A list of numbers per row in <see cref="Column.Vectors"/>.</summary>
    Vector,

    /// <summary>Exact int64 values in <see cref="Column.Integers"/>.</summary>
    WholeNumber,
}

/// <summary>Names a column and the representation to read or write it in.</summary>
/// <param name="Name">The column. When reading, letter case, spaces, hyphens and underscores need not match.</param>
/// <param name="Kind">The representation.</param>
public sealed record ColumnSpec(string Name, ColumnKind Kind)
{
    /// <summary>
    /// Whether 01/02/2024 is 1 February, if neither the table's options nor its other dates decide. Pass
    /// <see cref="ColumnProfile.DayFirst"/> of the training data when predicting.
    /// </summary>
    public bool? DayFirst { get; init; }

    /// <summary>Whether timestamps are written with the time zone UTC, because they are instants and not clock times.</summary>
    internal bool IsUtc { get; init; }

    /// <summary>Whether a timestamp at midnight is written with its time, like the others in its column.</summary>
    internal bool ShowsMidnight { get; init; }

    /// <summary>Whether a cell that cannot be read is missing, instead of making its row bad.</summary>
    internal bool ReadsBadCellsAsMissing { get; init; }

    /// <summary>Whether the numbers are the rows' weights, so that a missing or negative one makes its row bad.</summary>
    internal bool IsWeight { get; init; }

    /// <summary>Whether the cells identify their rows, so that a word such as NA gets a note if it is read as missing.</summary>
    internal bool IsKey { get; init; }

    /// <summary>Whether the cells go to the output as they are, so that stored times are spelled exactly.</summary>
    internal bool IsCopied { get; init; }

    /// <summary>Whether words such as NA are text in this column, because a missing value would make its row bad.</summary>
    internal bool KeepsMissingWords { get; init; }

    /// <summary>Whether an empty text is written as a value, instead of as a missing one.</summary>
    internal bool KeepsEmptyTexts { get; init; }

    /// <summary>Whether Parquet records that a program declared the column as strings, whose digits are not numbers.</summary>
    internal bool IsProgramString { get; init; }

    /// <summary>Whether no cell is missing, so that Parquet need not store which ones are.</summary>
    internal bool IsRequired { get; init; }

    /// <summary>The type as which a format with typed values writes the cells of a text column, or seconds; otherwise null.</summary>
    internal StoredType? Stored { get; init; }

    /// <summary>How Parquet stores the cells, if they lack the usual representation of their kind; otherwise null.</summary>
    internal ArrowEncoding? Encoding { get; init; }

    /// <summary>Whether the numbers are times of day or durations, which a text format writes as 14:35:07.</summary>
    internal bool HoldsSeconds => Kind == ColumnKind.Number && Stored?.IsTime() == true;

    /// <summary>Returns a cell as text for a file, or null if it is missing.</summary>
    internal string? Format(Column column, int row)
    {
        if (KeepsEmptyTexts) return column.Texts[row];
        if (column.Format(row) is not { } text) return null;
        if (HoldsSeconds) return TimeText.Format(column.Numbers[row]);
        return IsUtc || ShowsMidnight ? text + (text.Contains('T') ? "" : "T00:00:00") + (IsUtc ? "Z" : "") : text;
    }
}

/// <summary>The cells of one column in consecutive rows. Immutable; the factory methods do not copy their arrays.</summary>
public sealed class Column
{
    private readonly Array values;

    internal Column(string name, ColumnKind kind, Array values)
    {
        ArgumentNullException.ThrowIfNull(name);
        ArgumentNullException.ThrowIfNull(values);
        (Name, Kind, this.values) = (name, kind, values);
    }

    /// <summary>The column's name.</summary>
    public string Name { get; }

    /// <summary>The representation of the cells, which selects the property that holds them.</summary>
    public ColumnKind Kind { get; }

    /// <summary>The number of rows.</summary>
    public int Length => values.Length;

    /// <summary>The cells of a number, boolean or datetime column. NaN is missing.</summary>
    public ReadOnlySpan<double> Numbers => As<double>();

    /// <summary>The cells of a text column. Null is missing; a column that was read from a table has no empty strings.</summary>
    public ReadOnlySpan<string?> Texts => As<string?>();

    /// <summary>The cells of a vector column. Null is a missing cell, and NaN a missing element.</summary>
    public ReadOnlySpan<double[]?> Vectors => As<double[]?>();

    /// <summary>The cells of a whole-number column. Null is missing.</summary>
    public ReadOnlySpan<long?> Integers => As<long?>();

    /// <summary>The cells in any representation, which must not be changed.</summary>
    internal Array Values => values;

    /// <summary>The distinct values of a text column, and each row's index among them; null if they are not known.</summary>
    internal (int[] Codes, string?[] Values)? Coded { get; init; }

    /// <summary>The exact text of decimals or of lists of uint64, if float64 would spell some cells differently; else null.</summary>
    internal string?[]? Digits { get; init; }

    /// <summary>Creates a column of numbers, in which NaN is missing.</summary>
    public static Column FromNumbers(string name, double[] values) => new(name, ColumnKind.Number, values);

    /// <summary>Creates a column of text, in which null and the empty string are missing.</summary>
    public static Column FromTexts(string name, string?[] values) => new(name, ColumnKind.Text, values);

    /// <summary>Creates a column of exact integers, in which null is missing.</summary>
    public static Column FromIntegers(string name, long?[] values) => new(name, ColumnKind.WholeNumber, values);

    /// <summary>Creates a column of vectors, in which null is missing.</summary>
    public static Column FromVectors(string name, double[]?[] values) => new(name, ColumnKind.Vector, values);

    /// <summary>Creates a column of booleans, in which null is missing.</summary>
    public static Column FromBooleans(string name, bool?[] values) =>
        new(name, ColumnKind.Boolean, Array.ConvertAll(values, static value => value is { } known ? known ? 1 : 0 : double.NaN));

    /// <summary>Creates a column of instants, in which null is missing.</summary>
    public static Column FromDateTimes(string name, DateTimeOffset?[] values) =>
        new(name, ColumnKind.DateTime, Array.ConvertAll(values, static value => value is { } known ? DateText.Seconds(known) : double.NaN));

    /// <summary>Whether the cell in <paramref name="row"/> has no value.</summary>
    public bool IsMissing(int row) => values switch
    {
        double[] numbers => double.IsNaN(numbers[row]),
        string?[] texts => string.IsNullOrEmpty(texts[row]),
        long?[] integers => integers[row] is null,
        _ => Vectors[row] is null,
    };

    /// <summary>Returns a cell of any kind as culture-independent text (dates in ISO 8601), or null if it is missing.</summary>
    public string? Format(int row) => IsMissing(row) ? null : Kind switch
    {
        ColumnKind.Text => Texts[row],
        ColumnKind.Number => FormatNumber(Numbers[row]),
        ColumnKind.Boolean => Numbers[row] == 0 ? "false" : "true",
        ColumnKind.DateTime => DateText.Format(Numbers[row]),
        ColumnKind.WholeNumber => Integers[row]!.Value.ToString(System.Globalization.CultureInfo.InvariantCulture),
        _ => Digits?[row] ?? $"[{string.Join(", ", Vectors[row]!.Select(FormatNumber))}]",
    };

    internal Column Rename(string name) => name == Name ? this : new(name, Kind, values);

    internal Column Slice(int start, int count)
    {
        if (count == Length) return this;
        var slice = Array.CreateInstanceFromArrayType(values.GetType(), count);
        Array.Copy(values, start, slice, 0, count);
        return new(Name, Kind, slice)
        {
            Coded = Coded is var (codes, distinct) ? (codes[start..(start + count)], distinct) : null,
            Digits = Digits?[start..(start + count)],
        };
    }

    /// <summary>Selects rows; a negative index gives a missing cell.</summary>
    internal Column Take(int[] rows) => new(Name, Kind, values switch
    {
        double[] numbers => Take(numbers, rows, double.NaN),
        string?[] texts => Take(texts, rows, null),
        long?[] integers => Take(integers, rows, null),
        _ => Take(As<double[]?>(), rows, null),
    })
    { Digits = Digits is null ? null : Take(Digits, rows, null) };

    /// <summary>Joins one or more columns of the same name and kind.</summary>
    internal static Column Concat(IReadOnlyList<Column> parts)
    {
        var all = Array.CreateInstanceFromArrayType(parts[0].values.GetType(), parts.Sum(static part => part.Length));
        for (int part = 0, start = 0; part < parts.Count; start += parts[part++].Length) parts[part].values.CopyTo(all, start);
        return new(parts[0].Name, parts[0].Kind, all);
    }

    private static T[] Take<T>(T[] all, int[] rows, T missing)
    {
        var taken = new T[rows.Length];
        // A span checks the type of its elements once, and an array at every store.
        Span<T> cells = taken;
        for (int at = 0; at < rows.Length; at++) cells[at] = rows[at] < 0 ? missing : all[rows[at]];
        return taken;
    }

    private static string FormatNumber(double value) => value.ToString(System.Globalization.CultureInfo.InvariantCulture);

    /// <summary>Returns the cells themselves, which must not be changed.</summary>
    internal T[] As<T>() => values as T[] ?? throw new InvalidOperationException($"column '{Name}' was read as {Kind}");
}
