using Skein.Core.Notices;

namespace Skein.Preprocessing.Csv;

/// <summary>The layout of one CSV file, detected from its first records, and the rules that turn its records into rows.</summary>
/// <remarks>
/// A first line such as <c>sep=;</c> sets the separator. A column that mixes decimal points and decimal commas is refused. The encoding of
/// each file is detected separately.
/// </remarks>
internal sealed class CsvTable
{
    /// <summary>A file with fewer records may be too short to show its layout.</summary>
    internal const int FewRecords = 20;

    private readonly string[][] headerRecords;
    private readonly string name;
    private readonly long firstLine;
    private readonly bool quotesEverything, quotesAllText, keepsMissingWords, dropsOpeningQuotes;

    // For each field, whether its quotes tell the text "NA" from a missing value.
    private readonly bool[] quotesWords;

    /// <summary>Detects the layout from the first block with records, which stays the reader's current block.</summary>
    /// <exception cref="InvalidDataException">The file is empty, or its header is unusable.</exception>
    public CsvTable(CsvReader reader, string name, bool? hasHeader = null, char? decimalMark = null)
        : this(reader, name, new CsvSettings { HasHeader = hasHeader, DecimalMark = decimalMark }, keepsRowNames: false)
    {
    }

    internal CsvTable(CsvReader reader, string name, CsvSettings settings, bool keepsRowNames)
    {
        ArgumentNullException.ThrowIfNull(reader);
        (this.name, keepsMissingWords, dropsOpeningQuotes) = (name, settings.KeepsMissingWords, settings.DropsOpeningQuotes);
        while (reader.Count == 0 && reader.ReadBlock()) continue;
        if (reader.Count > 0 && reader.WidthOf(0).Fields == 0) throw new InvalidDataException(FindProblem(reader, 0));
        string[][] sample = [.. Enumerable.Range(0, Math.Min(reader.Count, 200)).Select(reader.FieldsOf)];
        bool quotesFirstField = sample.Length > 1 && reader.WidthOf(1).Fields > 0 && reader.IsQuoted(1, 0);
        IsWholeFile = reader.Blocks.IsLast;
        Header = new TableHeader(sample, name, settings, quotesFirstField, keepsRowNames);
        if (IsWholeFile && settings.Table is { } table) Header = FollowTable(Header, sample, table);
        headerRecords = sample[..Header.Records];
        firstLine = Header.Records == 0 ? 0 : reader.LineOf(Header.Records - 1) + 1;
        string[][] evidence = settings.IsolatesRows ? sample[..Header.Records] : sample;
        quotesEverything = !settings.IsolatesRows && sample.Index().All(row =>
            row.Item.Index().All(cell => cell.Item == "" || reader.IsQuoted(row.Index, cell.Index)));
        quotesAllText = evidence is [var first, ..]
            && first.Index().Any(cell => cell.Item != "" && reader.IsQuoted(0, cell.Index) && !CellText.NeedsQuotes(cell.Item));
        bool hasQuotes = reader.Blocks.Bytes.Span.Contains((byte)'"');
        quotesWords = [.. Enumerable.Range(0, Header.Width).Select(field => hasQuotes && QuotesWords(reader, evidence, field))];
        Numbers = DetectNumbers(reader, settings);
        MarkSamples = [.. Header.Fields.Select(field =>
            MarkSample.Take(reader.Count - Header.Records, row => reader[Header.Records + row, field]))];
        // Semicolons suggest a locale with decimal commas, where 1.234 is a thousand.
        string? unclear = reader.Separator != ';' ? null : sample.Skip(Header.Records)
            .SelectMany(row => Header.Fields.Where((field, at) => Numbers[at].Mark == 0 && field < row.Length).Select(field => row[field]))
            .FirstOrDefault(static cell => cell.AsSpan().ContainsAny('.', ',') && NumberParser.IsNumber(cell));
        MarkDoubt = unclear is null ? null : new(NoticeCode.AmbiguousValues,
            $"{CellText.Quote(unclear)} in {name} is read as a fraction; if it has a thousands mark, pass --decimal");
    }

    /// <summary>The columns.</summary>
    public TableHeader Header { get; }

    /// <summary>Decisions that the user should be shown, including the header's.</summary>
    public IReadOnlyList<string> Notices => Findings.Texts(NoticeLevel.Note);

    internal IReadOnlyList<Notice> Findings => MarkDoubt is null ? Header.Findings : [.. Header.Findings, MarkDoubt];

    /// <summary>The note for a number whose mark the file leaves open, or null.</summary>
    internal Notice? MarkDoubt { get; }

    /// <summary>Whether the file ends with the block from which its layout was detected.</summary>
    internal bool IsWholeFile { get; }

    /// <summary>Each column's own evidence.</summary>
    internal MarkSample[] MarkSamples { get; }

    /// <summary>Each column's number parser.</summary>
    public IReadOnlyList<NumberParser> Numbers { get; }

    /// <summary>Whether a record is below the header.</summary>
    public bool IsData(CsvReader reader, int record) => reader.LineOf(record) >= firstLine;

    /// <summary>Returns an error message if a record does not fit the header, or else null.</summary>
    public string? FindProblem(CsvReader reader, int record)
    {
        (int fields, int filled) = reader.WidthOf(record);
        if (fields == 0)
        {
            return $"{name}, line {reader.LineOf(record)} has a quote that is never closed; close it or remove it, "
                + "or pass --quote none if quotes are text, or name their escape character with --escape";
        }

        int stray = -1;
        foreach (int field in Header.EmptyFields) stray = reader[record, field].IsEmpty ? stray : field;
        if (stray >= 0) return $"{name}, line {reader.LineOf(record)} has a value in column {stray + 1}, which has no name; name it";
        if (fields >= Header.Width && filled <= Header.Width) return null;
        return $"{name}, line {reader.LineOf(record)} has {fields} columns, but the header has {Header.Width}; "
            + (reader.MultilineRecords.BinarySearch(record) >= 0 ? "check the quote that joins it to the next line, or pass --quote none"
                : fields < Header.Width ? "complete the row, or check that the file is not truncated"
                : "quote values that contain the separator");
    }

    /// <summary>
    /// A cell's text, or an empty span if it is missing. As in R, a quoted "NA" is text, unless the file quotes everything.
    /// </summary>
    public ReadOnlySpan<char> TextOf(CsvReader reader, int record, int field)
    {
        ReadOnlySpan<char> cell = reader[record, field];
        if (cell is ['\'', ..])
        {
            return CellText.Unescape(cell, keepsSingleQuotes: !dropsOpeningQuotes && (quotesAllText || !reader.IsQuoted(record, field)));
        }

        if (cell.IsEmpty || keepsMissingWords) return cell;
        return CellText.IsMissing(cell) && (quotesEverything || !reader.IsQuoted(record, field)) ? default : cell;
    }

    /// <summary>Returns a cell before a word such as NA became missing. It is empty if the file shows that the word is no value.</summary>
    internal ReadOnlySpan<char> WrittenTextOf(CsvReader reader, int record, int field)
    {
        ReadOnlySpan<char> cell = reader[record, field];
        return quotesWords[field] && CellText.IsMissing(cell) && !reader.IsQuoted(record, field) ? default : cell;
    }

    private static TableHeader FollowTable(TableHeader own, string[][] sample, ITableLayout table)
    {
        bool isPlain = own is { Findings.Count: 0, DropsIndex: false } && sample is [var names, var values, ..]
            && values.Length == names.Length && Array.Exists(values, static cell => NumberParser.IsNumber(cell));
        if (isPlain || sample.Length >= FewRecords || table.JoinFirstRows()?.Table is not { } start) return own;

        string[][] expected = start.headerRecords;
        bool startsAlike = sample.Length >= expected.Length && expected.Zip(sample).All(static two => two.First.SequenceEqual(two.Second));
        if (!startsAlike) return own;
        if (start.Header.UnnamedFields is not { } fields) return start.Header;

        bool mayLackHeader = own.UnnamedFields is not null || sample.Length == 1;
        return mayLackHeader && sample[0].Length == fields ? start.Header : own;
    }

    private bool QuotesWords(CsvReader reader, string[][] sample, int field)
    {
        bool hasBareValues = false, hasNeedlessQuotes = false;
        for (int record = Header.Records; record < sample.Length; record++)
        {
            if (field >= sample[record].Length || sample[record][field] is not [_, ..] cell) continue;
            bool isQuoted = reader.IsQuoted(record, field);
            if (isQuoted && CellText.IsMissing(cell)) return true;
            hasBareValues |= !isQuoted && !CellText.IsMissing(cell);
            hasNeedlessQuotes |= isQuoted && !CellText.NeedsQuotes(cell);
        }

        return !hasBareValues && (hasNeedlessQuotes || quotesAllText);
    }

    private NumberParser[] DetectNumbers(CsvReader reader, CsvSettings settings)
    {
        int rows = reader.Count - Header.Records;
        NumberParser[] parsers = NumberParser.Detect(Header.Fields.Count, rows, Cell, reader.Separator, settings.DecimalMark);
        if (settings is not { DecimalMark: null, Trained: { } trained }) return parsers;
        // The other columns prove nothing if the training data had both marks.
        bool isUniform = trained.Columns.Select(static column => column.DecimalMark).OfType<char>().Distinct().Count() == 1;
        for (int column = 0; column < parsers.Length; column++)
        {
            if (trained.Find(Header.Names[column])?.DecimalMark is not { } mark) continue;
            parsers[column] = NumberParser.Following(
                mark, rows, row => Cell(row, column), isUniform ? parsers[column].Mark : '\0', $"{name}, column '{Header.Names[column]}'");
        }

        return parsers;

        ReadOnlySpan<char> Cell(int row, int column) => reader[Header.Records + row, Header.Fields[column]];
    }
}
