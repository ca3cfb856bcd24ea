using Skein.Core.Notices;

namespace Skein.Preprocessing.Csv;

/// <summary>Finds the column names among the first records of a CSV file or worksheet.</summary>
internal sealed class TableHeader
{
    /// <summary>The limit for the number of columns.</summary>
    public const int MaxColumns = 100_000;

    private readonly List<Notice> notices = [];
    private readonly List<int> fields = [];

    /// <summary>Detects title rows, the header or its absence, R's row names and pandas' index. Repeated names are numbered.</summary>
    /// <remarks>Can keep an index that holds more than row numbers, and follows the layout of a model's training data.</remarks>
    /// <exception cref="InvalidDataException">There are no records, or too many columns.</exception>
    internal TableHeader(string[][] sample, string file, CsvSettings settings, bool quotesFirstField, bool keepsRowNames)
    {
        bool? hasHeader = settings.HasHeader;
        TableReading? trained = settings.Trained;
        if (sample.Length == 0) throw new InvalidDataException($"{file} has no data rows and no header");
        int top = hasHeader is null ? FindTop(sample) : sample[0] is ["sep=" or "sep", ..] && sample.Length > 1 ? 1 : 0;
        // A row to predict that lacks some values is not a title.
        if (trained?.IsHeader(sample[top]) == false && sample[0].Length == sample[top].Length) top = 0;
        string[] head = [.. sample[top].Select(static name => CellText.Unescape(name.Trim()).ToString())];
        string[][] rows = settings.IsolatesRows ? [] : sample[(top + 1)..];
        if (head.Length > MaxColumns) throw new InvalidDataException($"{file} has {head.Length} columns; the limit is {MaxColumns}");
        bool isUnderlined = hasHeader is null && !settings.KeepsUnderline && rows is [var second, ..] && Underlines(second, head);
        if (isUnderlined) rows = rows[1..];
        bool isNamed = isUnderlined || (hasHeader ?? trained?.IsHeader(head) ?? !IsData(head, rows));
        if (top > 0) notices.Add(NoticeCode.TableLayout, $"skipped {Plural.Count(top, "title row")} at the top of {file}");
        if (!isNamed)
        {
            string[]? known = trained?.NameFields(head.Length, file);
            notices.Add(NoticeCode.TableLayout, $"{file} has no header, so its columns are "
                + $"{(known is null ? "column_1, column_2 and so on" : "those of the training data")} (--header true if it has one)");
            (UnnamedFields, head, rows) = (head.Length, known ?? [.. head.Select(static _ => "")], sample[top..]);
        }
        else if (head[0].StartsWith("# ", StringComparison.Ordinal) && head.Length > 1 && !head[0].Contains("of ")) head[0] = head[0][2..];
        else if (HasRowNames(head, rows, quotesFirstField)) head = ["", .. head];

        if (isNamed && hasHeader is null && trained is null && FindRepeatedName(head, rows) is { } label)
        {
            notices.Add(NoticeCode.TableLayout,
                $"the first row of {file} is read as the header, although {CellText.Quote(label)} is also a value of its column: if that "
                + "row is data, --header false names the columns column_1, column_2 and so on");
        }

        Records = top + (isNamed ? 1 : 0);
        if (isUnderlined)
        {
            notices.Add(NoticeCode.TableLayout, $"skipped a line of dashes below the header of {file} (--header true reads it as data)");
            Records++;
        }

        // A later file may start with a row of placeholders.
        HasUnitsRow = isNamed && hasHeader is null && StartsWithUnits(rows)
            && settings.Table?.JoinFirstRows()?.Table.Header.HasUnitsRow != false;
        if (HasUnitsRow)
        {
            notices.Add(NoticeCode.TableLayout, $"skipped a row of units below the header of {file} (--header true reads it as data)");
            (Records, rows) = (Records + 1, rows[1..]);
        }

        var empty = new List<int>();
        var names = new List<string>();
        bool hasIndex = false;
        for (int field = 0; field < head.Length; field++)
        {
            if (head[field] == "" && !settings.IsolatesRows && rows.All(row => At(row, field) == "")) empty.Add(field);
            else if (isNamed && names.Count == 0 && head.Length > field + 1
                && (head[field] == "Unnamed: 0" || (head[field] == "" && field == empty.Count)))
            {
                bool isKept = keepsRowNames && (hasHeader == true || trained?.Find(NameOf(field)) is not null
                    || rows.Any(row => At(row, field).AsSpan().ContainsAnyExceptInRange('0', '9')));
                DropsIndex = !isKept;
                if (!isKept) continue;
                notices.Add(NoticeCode.TableLayout, $"the unnamed first column of {file} is called {NameOf(field)}");
                hasIndex = true;
                names.Add(NameOf(field));
                fields.Add(field);
            }
            else
            {
                names.Add(head[field] == "" ? NameOf(field) : head[field]);
                fields.Add(field);
            }
        }

        Names = NameLookup.MakeUnique(names, file, notices);
        IndexColumn = hasIndex ? Names[0] : null;
        Width = fields.Count > 0 ? fields[^1] + 1 : throw new InvalidDataException($"{file} has no columns");
        EmptyFields = [.. empty.Where(field => field < Width)];
    }

    /// <summary>The column names.</summary>
    public IReadOnlyList<string> Names { get; }

    /// <summary>Each column's position in a record.</summary>
    public IReadOnlyList<int> Fields => fields;

    internal IReadOnlyList<Notice> Findings => notices;

    /// <summary>The number of records above the first data row.</summary>
    public int Records { get; }

    /// <summary>The number of fields up to the last column.</summary>
    public int Width { get; }

    /// <summary>The column that holds pandas' index or R's row names, if it is kept.</summary>
    internal string? IndexColumn { get; }

    /// <summary>Whether an unnamed first column of row numbers is left out.</summary>
    internal bool DropsIndex { get; }

    /// <summary>The number of fields in a record, if there is no header.</summary>
    internal int? UnnamedFields { get; }

    internal int[] EmptyFields { get; }

    internal bool HasUnitsRow { get; }

    /// <summary>Returns the name of a field that has none.</summary>
    internal static string NameOf(int field) => $"column_{field + 1}";

    private static string At(string[] row, int field) => field < row.Length ? row[field] : "";

    private static int Filled(string[] row) => row.Count(static cell => cell != "");

    private static bool IsNumeric(string[][] rows, int field) =>
        rows.Count(row => NumberParser.IsNumber(At(row, field))) is > 0 and var values
        && values * 2 > rows.Count(row => !CellText.IsMissingNumber(At(row, field)));

    // Title rows are narrower than the table. The first full row is the header, unless it is data below a header that lacks some names.
    private static int FindTop(string[][] sample)
    {
        int names = Filled(sample[0]);
        if (names > 1 && Array.TrueForAll(sample, row => row.Length <= names)) return 0;
        int width = sample.CountBy(static row => row.Length).MaxBy(static pair => (pair.Value, pair.Key)).Key;
        int full = sample.Where(row => row.Length == width).Max(Filled);
        int wide = Array.FindIndex(sample, row => Filled(row) >= full && !(full == 1 && IsComment(row)));
        // pandas writes a single column with its index under a header of one name.
        if (wide == 1 && sample[0] is ["", not ""] && sample[1].Any(static cell => NumberParser.IsNumber(cell))) return 0;
        int first = Array.FindIndex(sample, static row => Filled(row) > 1 && !IsComment(row));
        if (wide is <= 0 or > 50 || first < 0 || first >= wide) return wide is <= 0 or > 50 || (first < 0 && full > 1) ? 0 : wide;
        string[][] below = sample[(wide + 1)..];
        bool isNames = !sample[wide].Any(static cell => NumberParser.IsNumber(cell) || cell == "NA");
        return isNames && (sample[first].Length < width - 1 || Enumerable.Range(0, width).Any(at => IsNumeric(below, at))) ? wide : first;

        static bool IsComment(string[] row) => row is [['#', ' ', ..], ..];
    }

    // A first row is data if it has numbers above every numeric column, unless those count up like pandas' default names or years.
    private static bool IsData(string[] head, string[][] rows)
    {
        if (!Array.Exists(head, static cell => NumberParser.IsNumber(cell))) return false;
        string[] above = [.. head.Where((_, field) => rows.Length == 0 ? NumberParser.IsNumber(head[field]) : IsNumeric(rows, field))];
        string[] values = [.. above.Where(static cell => NumberParser.IsNumber(cell))];
        if (values.Length == 0 || above.Any(static cell => !NumberParser.IsNumber(cell) && cell is not ("" or "NA" or "?"))) return false;
        if (HasIndex(head, rows) || NamesMeasurements(head, rows, values)) return false;
        int[] counted = [.. values.Select(static cell => int.TryParse(cell, CultureInfo.InvariantCulture, out int value) ? value : -1)];
        return !(counted is [0, _, _, ..] or [> 1900 and < 2100, _, ..] && counted.Index().All(at => at.Item == counted[0] + at.Index));
    }

    // Without numbers, only a label that recurs shows a first row to be data. Joined files repeat their whole header instead.
    private static string? FindRepeatedName(string[] head, string[][] rows)
    {
        string? repeated = head.Where(Recurs).FirstOrDefault();
        return repeated is null || Enumerable.Range(0, head.Length).Any(field => IsNumeric(rows, field)) ? null : repeated;

        bool Recurs(string name, int field) => name != "" && Array.Exists(rows, row => At(row, field) == name && !row.SequenceEqual(head));
    }

    // pandas leaves the name of its index empty, and numbers columns that have no names.
    private static bool HasIndex(string[] head, string[][] rows) =>
        head is ["", "0", ..] && rows.Length > 0 && rows.Index().All(static row => row.Item[0] == $"{row.Index}");

    // Wavelengths or years as names: they rise, and a repetitive text column, such as the label, never repeats its own name.
    private static bool NamesMeasurements(string[] head, string[][] rows, string[] values)
    {
        double[] numbers = [.. values.Select(static cell => new NumberParser().TryParse(cell, out double value) ? value : double.NaN)];
        int[] words = [.. Enumerable.Range(0, head.Length).Where(field => head[field] != "" && !NumberParser.IsNumber(head[field]))];
        return numbers.Length >= 3 && numbers.Zip(numbers.Skip(1)).All(static pair => pair.First < pair.Second)
            && words.All(field => rows.All(row => At(row, field) != head[field]))
            && words.Any(field => rows.DistinctBy(row => At(row, field)).Count() * 5 <= rows.Length);
    }

    // sqlcmd writes at least as many dashes as each name has letters, and psql joins them with plus signs.
    private static bool Underlines(string[] row, string[] head)
    {
        string[] dashes = row is [var joined] ? joined.Split('+') : row;
        bool mayBeMissing = row.All(static cell => cell == "-");
        return !mayBeMissing && dashes.Length == head.Length && dashes.Zip(head, Covers).All(static covers => covers);

        static bool Covers(string cell, string name) => cell.Length >= Math.Max(1, name.Length) && !cell.AsSpan().ContainsAnyExcept('-');
    }

    // Units are words above the numbers, with no number beside them. Other text makes it a sample, unless there are several units.
    private static bool StartsWithUnits(string[][] rows)
    {
        if (rows is not [[_, _, ..] first, _, _, ..] || first.Any(static cell => NumberParser.IsNumber(cell))) return false;
        string[][] below = rows[1..];
        ILookup<bool, string> words = first.Index().Where(static cell => !CellText.IsMissingNumber(cell.Item))
            .ToLookup(cell => IsNumeric(below, cell.Index), static cell => cell.Item);
        return words[true].Distinct().Count() > (words[false].All(static cell => cell is ['(', .., ')'] or ['[', .., ']']) ? 0 : 1);
    }

    // R's write.table gives every row a unique name, and the header no field for it.
    private static bool HasRowNames(string[] head, string[][] rows, bool isQuoted) =>
        rows.Length > 0 && rows.All(row => row.Length == head.Length + 1) && rows.Any(static row => row[^1] != "")
        && rows.DistinctBy(static row => row[0]).Count() == rows.Length
        && (isQuoted || (rows.Length > 1 && head.Length > 1 && rows.Index().All(static row => row.Item[0] == $"{row.Index + 1}")));
}
