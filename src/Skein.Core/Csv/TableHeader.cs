using System.ComponentModel;
using System.Globalization;

namespace Skein.Data.Csv;

/// <summary>Finds the column names among the first records of a CSV file or worksheet.</summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed class TableHeader
{
    /// <summary>The limit for the number of columns.</summary>
    public const int MaxColumns = 100_000;

    private readonly List<string> names = [], notices = [];
    private readonly List<int> fields = [];

    /// <summary>Detects title rows, the header or its absence, R's row names and pandas' index.</summary>
    /// <exception cref="InvalidDataException">There are no records, too many columns, or two columns of one name.</exception>
    public TableHeader(string[][] sample, string file, bool? hasHeader, bool quotesFirstField = false)
    {
        ArgumentNullException.ThrowIfNull(sample);
        if (sample.Length == 0) throw new InvalidDataException($"{file} has no data rows and no header");
        int top = hasHeader is null ? FindTop(sample) : sample[0] is ["sep=" or "sep", ..] && sample.Length > 1 ? 1 : 0;
        string[] head = [.. sample[top].Select(static name => name.Trim())];
        string[][] rows = sample[(top + 1)..];
        if (head.Length > MaxColumns) throw new InvalidDataException($"{file} has {head.Length} columns; the limit is {MaxColumns}");
        bool isNamed = hasHeader ?? !IsData(head, rows);
        if (top > 0) notices.Add($"skipped {top} title row(s) at the top of {file}");
        if (!isNamed)
        {
            notices.Add($"{file} has no header, so its columns are column_1, column_2 and so on (--header true if it has one)");
            (head, rows) = ([.. head.Select(static _ => "")], sample[top..]);
        }
        else if (head[0].StartsWith("# ", StringComparison.Ordinal) && head.Length > 1 && !head[0].Contains("of ")) head[0] = head[0][2..];
        else if (HasRowNames(head, rows, quotesFirstField)) head = ["", .. head];

        Records = top + (isNamed ? 1 : 0);
        var empty = new List<int>();
        for (int field = 0; field < head.Length; field++)
        {
            if (head[field] == "" && rows.All(row => At(row, field) == "")) empty.Add(field);
            else if (isNamed && field == 0 && head.Length > 1 && head[0] is "" or "Unnamed: 0")
            {
                notices.Add($"left out the unnamed first column of {file}, which is a row index");
            }
            else
            {
                names.Add(head[field] == "" ? $"column_{field + 1}" : head[field]);
                fields.Add(field);
            }
        }

        NameLookup.CheckUnique(names, file);
        Width = fields.Count > 0 ? fields[^1] + 1 : throw new InvalidDataException($"{file} has no columns");
        EmptyFields = [.. empty.Where(field => field < Width)];
    }

    /// <summary>The column names.</summary>
    public IReadOnlyList<string> Names => names;

    /// <summary>Each column's position in a record.</summary>
    public IReadOnlyList<int> Fields => fields;

    /// <summary>Decisions that the user should be shown.</summary>
    public IReadOnlyList<string> Notices => notices;

    /// <summary>The number of records above the first data row.</summary>
    public int Records { get; }

    /// <summary>The number of fields up to the last column.</summary>
    public int Width { get; }

    internal int[] EmptyFields { get; }

    private static string At(string[] row, int field) => field < row.Length ? row[field] : "";

    private static int Filled(string[] row) => row.Count(static cell => cell != "");

    private static bool IsNumeric(string[][] rows, int field) =>
        rows.Count(row => CellText.IsValue(At(row, field))) is > 0 and var values
        && values * 2 > rows.Count(row => !CellText.IsMissingNumber(At(row, field)));

    // Title rows are narrower than the table. The first full row is the header, unless it is data below a header that lacks some names.
    private static int FindTop(string[][] sample)
    {
        int width = sample.CountBy(static row => row.Length).MaxBy(static pair => (pair.Value, pair.Key)).Key;
        int full = sample.Where(row => row.Length == width).Max(Filled);
        int wide = Array.FindIndex(sample, row => Filled(row) >= full && !(full == 1 && IsComment(row)));
        int first = Array.FindIndex(sample, static row => Filled(row) > 1 && !IsComment(row));
        if (wide is <= 0 or > 50 || first < 0 || first >= wide) return wide is <= 0 or > 50 || (first < 0 && full > 1) ? 0 : wide;
        string[][] below = sample[(wide + 1)..];
        return !sample[wide].Any(static cell => CellText.IsValue(cell)) && Enumerable.Range(0, width).Any(at => IsNumeric(below, at))
            ? wide
            : first;

        static bool IsComment(string[] row) => row is [['#', ' ', ..], ..];
    }

    // A first row is data if it has numbers above every numeric column, unless those count up like pandas' default names or years.
    private static bool IsData(string[] head, string[][] rows)
    {
        string[] above = [.. head.Where((_, field) => rows.Length == 0 ? CellText.IsValue(head[field]) : IsNumeric(rows, field))];
        string[] values = [.. above.Where(static cell => CellText.IsValue(cell))];
        if (values.Length == 0 || above.Any(static cell => !CellText.IsValue(cell) && cell is not ("" or "NA" or "?"))) return false;
        int[] counted = [.. values.Select(static cell => int.TryParse(cell, CultureInfo.InvariantCulture, out int value) ? value : -1)];
        return !(counted is [0, _, _, ..] or [> 1900 and < 2100, _, ..] && counted.Index().All(at => at.Item == counted[0] + at.Index));
    }

    // R's write.table gives every row a unique name, and the header no field for it.
    private static bool HasRowNames(string[] head, string[][] rows, bool isQuoted) =>
        rows.Length > 0 && rows.All(row => row.Length == head.Length + 1) && rows.Any(static row => row[^1] != "")
        && rows.DistinctBy(static row => row[0]).Count() == rows.Length
        && (isQuoted || (rows.Length > 1 && head.Length > 1 && rows.Index().All(static row => row.Item[0] == $"{row.Index + 1}")));
}

/// <summary>Finds columns by name: exactly, or else ignoring letter case, spaces, hyphens and underscores if that leaves one.</summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed class NameLookup
{
    private readonly Dictionary<string, int> exact = [], loose = [];

    /// <summary>Indexes <paramref name="names"/>.</summary>
    public NameLookup(IEnumerable<string> names)
    {
        foreach ((int index, string name) in names.Index())
        {
            exact[name] = index;
            if (!loose.TryAdd(Simplify(name), index)) loose[Simplify(name)] = -1;
        }
    }

    /// <summary>Returns the name's position, or -1.</summary>
    public int IndexOf(string name) => exact.TryGetValue(name, out int index) ? index : loose.GetValueOrDefault(Simplify(name), -1);

    /// <summary>Lists the first names for a message.</summary>
    public static string List(IReadOnlyList<string> names) =>
        string.Join(", ", names.Take(40).Select(static name => CellText.Quote(name))) + (names.Count > 40 ? ", ..." : "");

    /// <summary>Throws <see cref="InvalidDataException"/> if a name occurs twice.</summary>
    public static void CheckUnique(IEnumerable<string> names, string file)
    {
        if (names.CountBy(static name => name).FirstOrDefault(static name => name.Value > 1).Key is not { } twice) return;
        throw new InvalidDataException($"{file} has two columns named {CellText.Quote(twice)}; rename or remove one");
    }

    private static string Simplify(string name) =>
        string.Concat(name.Where(static c => !char.IsWhiteSpace(c) && c is not ('_' or '-')).Select(CellText.Narrow)).ToUpperInvariant();
}
