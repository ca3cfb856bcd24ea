using Skein.Core.Files;
using Skein.Core.Notices;

namespace Skein.Preprocessing.Csv;

/// <summary>The choices that a user or a model makes for reading a CSV file. Null detects a property.</summary>
internal sealed record CsvSettings
{
    public char? Separator { get; init; }

    /// <inheritdoc cref="QuoteStyle.Quote"/>
    public char? Quote { get; init; }

    public char? Escape { get; init; }

    /// <summary>Whether a file has <see cref="QuoteStyle.Default"/> unless another style is given.</summary>
    public bool SkipsDialectDetection { get; init; }

    public TextDecoding Decoding { get; init; } = TextDecoding.WithoutOption;

    public bool? HasHeader { get; init; }

    public char? DecimalMark { get; init; }

    /// <summary>How the model that will read the rows read its training data.</summary>
    public TableReading? Trained { get; init; }

    /// <summary>The table that this is one of several files of, or null.</summary>
    public ITableLayout? Table { get; init; }

    /// <summary>Whether a record without values is a row, as it must be for one prediction per row, unless it is below the data.</summary>
    public bool KeepsEmptyRows { get; init; }

    /// <summary>Whether words such as NA are text instead of missing values.</summary>
    public bool KeepsMissingWords { get; init; }

    /// <summary>Whether last rows that look like totals or notes are data.</summary>
    public bool KeepsFooter { get; init; }

    /// <summary>Whether a line of dashes below the header is data.</summary>
    public bool KeepsUnderline { get; init; }

    /// <summary>Whether <c>'-1'</c> is always the escaped text <c>-1'</c>.</summary>
    public bool DropsOpeningQuotes { get; init; }

    /// <summary>Whether only these settings and the header decide how a row is read. It needs <see cref="HasHeader"/>.</summary>
    public bool IsolatesRows { get; init; }
}

/// <summary>
/// The data rows of a CSV file: its records without titles, header, totals and notes. Tables and edge devices both read through it, so they
/// see the same rows. Holds no open stream. Thread-safe.
/// </summary>
internal sealed class CsvSource
{
    private readonly Func<Stream> open;
    private readonly string name;
    private readonly CsvSettings settings;
    private readonly TableFooter footer;
    private readonly CsvDialect dialect;
    private readonly Action<Notice> notify;
    private readonly Lazy<long> endOfValues;
    private bool hasNotedQuotes;

    /// <summary>Detects the layout.</summary>
    /// <param name="open">Opens the file.</param>
    /// <param name="name">The file's name in messages.</param>
    /// <param name="settings">What is not to be detected.</param>
    /// <param name="notify">Receives the decisions that are taken while reading.</param>
    /// <exception cref="InvalidDataException">The file is empty, or its header is unusable.</exception>
    public CsvSource(Func<Stream> open, string name, CsvSettings settings, Action<Notice> notify)
    {
        if (settings is { IsolatesRows: true, HasHeader: false, Separator: null })
        {
            throw RowIsolation.Refuse($"{name} has no header that shows its separator", "pass --separator");
        }

        using Stream stream = open();
        using var reader = new CsvReader(stream, name, settings);
        if (reader.Separator == settings.Quote || reader.Separator == settings.Escape)
        {
            throw new InvalidDataException($"'{reader.Separator}' separates the fields of {name}: pass another --quote or --escape");
        }

        CsvDialect? ofTable = settings.Table?.FindDialect(reader.Separator, settings);
        dialect = new(() => TextInput.Open(open(), name, settings.Decoding).OpenBytes(), reader.Separator, settings) { Table = ofTable };
        reader.Blocks.Dialect = dialect;
        this.notify = notify;
        (this.open, this.name, this.settings) = (open, name, settings with { Separator = reader.Separator });
        Table = new CsvTable(reader, name, settings, keepsRowNames: true);
        IsUnquoted = reader.Blocks.Style.Quote == QuoteStyle.NoQuote;
        footer = new(() => ReadRecords(null), NoteFooter) { HasOtherFiles = settings.Table is not null };
        endOfValues = new(FindEndOfValues);
        KnownLines = reader.Blocks.IsLast && reader.Count > 0 ? reader.Blocks.LastLine : null;
    }

    public CsvTable Table { get; }

    /// <summary>The number of lines, if detecting the layout has read them all; otherwise null.</summary>
    public long? KnownLines { get; }

    public char Separator => settings.Separator!.Value;

    /// <summary>Whether the first block has quotes, and they are read as text.</summary>
    public bool IsUnquoted { get; }

    /// <summary>Opens a reader at the start of the file.</summary>
    public CsvReader Open() => Open(settings.KeepsEmptyRows ? Table.Header.Width : null);

    /// <summary>Replaces <paramref name="rows"/> with the records of the reader's block that are data rows.</summary>
    /// <param name="reader">From <see cref="Open()"/>.</param>
    /// <param name="rows">Receives the records.</param>
    /// <param name="reject">Takes the error message for a record that does not fit the header.</param>
    /// <param name="first">The first line on which a row may start.</param>
    /// <param name="end">The line from which rows are left out.</param>
    public void FindRows(CsvReader reader, List<int> rows, Action<string> reject, long first = 0, long end = long.MaxValue)
    {
        rows.Clear();
        int last = reader.Count - 1;
        while (last > 0 && reader.WidthOf(last).Filled == 0) last--;
        if (last >= 0 && !settings.KeepsFooter)
        {
            end = Math.Min(end, footer.StartFor(reader.FieldsOf(last), reader.Blocks.CanSeek ? ReadRecords(reader.Blocks) : null));
        }

        for (int record = 0; record < reader.Count && reader.LineOf(record) < end; record++)
        {
            if (reader.LineOf(record) < first || !Table.IsData(reader, record)) continue;
            if (Table.FindProblem(reader, record) is { } problem) reject(problem);
            else rows.Add(record);
        }

        if (settings is { KeepsEmptyRows: true, KeepsFooter: false }) DropLastEmptyRows(reader, rows);
        if (settings.Quote is null && !hasNotedQuotes) NoteQuotes(reader);
    }

    private CsvReader Open(int? emptyRowWidth) =>
        new(open(), name, settings) { EmptyRowWidth = emptyRowWidth, Blocks = { Dialect = dialect } };

    // A spreadsheet saves its formatted but unused rows as bare separators.
    private void DropLastEmptyRows(CsvReader reader, List<int> rows)
    {
        if (!rows.Exists(IsEmpty) || endOfValues.Value == long.MaxValue) return;
        if (rows.RemoveAll(record => reader.LineOf(record) >= endOfValues.Value) > 0)
        {
            notify.Invoke(NoticeCode.TableLayout, $"skipped the rows without any value at the end of {name}");
        }

        if (!rows.Exists(IsEmpty)) return;
        notify.Invoke(NoticeCode.MissingValues, $"{name} has rows without any value, which get predictions to keep later rows in place");

        bool IsEmpty(int record) => reader.WidthOf(record).Filled == 0;
    }

    // Returns the line after the start of the last data row that has a value; the greatest line if no row has one.
    private long FindEndOfValues()
    {
        (long line, string[]? fields) = ReadRecords(null).LastOrDefault();
        if (fields is null) return long.MaxValue;
        long footerStart = footer.StartFor(fields);
        if (footerStart <= line) line = ReadRecords(null).TakeWhile(record => record.Line < footerStart).LastOrDefault().Line;
        return line + 1;
    }

    private void NoteFooter(long line, string what)
    {
        if (settings.IsolatesRows) throw RowIsolation.RefuseFooter(name, $"{what} (line {line})");
        notify.Invoke(NoticeCode.TableLayout, $"skipped {what} at the end of {name} (line {line})");
    }

    private void NoteQuotes(CsvReader reader)
    {
        string quote = ShellWord.Quote("\"");
        if (reader.Blocks.Style.Quote == QuoteStyle.NoQuote && dialect.HasStrayQuotes)
        {
            hasNotedQuotes = true;
            notify.Invoke(NoticeCode.TableLayout, $"quotes in {name} are read as text; if they enclose values, pass --quote {quote}");
        }
        else if (MergedRows.FindLine(reader, Table) is { } line)
        {
            string finding = $"{name}, line {FindFirstMerge() ?? line}: a quote joins lines that may be separate rows";
            string remedy = $"pass --quote none if they are, or --quote {quote} if they are one value";
            if (settings.IsolatesRows) throw RowIsolation.Refuse(finding, remedy);
            hasNotedQuotes = true;
            notify.Invoke(NoticeCode.AmbiguousValues, $"{finding}; {remedy}");
        }
    }

    // From the start of the file, so that all ranks name the same line.
    private long? FindFirstMerge()
    {
        using CsvReader reader = Open();
        while (reader.ReadBlock())
        {
            if (MergedRows.FindLine(reader, Table) is { } line) return line;
        }

        return null;
    }

    private IEnumerable<(long Line, string[] Fields)> ReadRecords(TextBlocks? after)
    {
        using CsvReader reader = Open(emptyRowWidth: null);
        if (after is not null) reader.Blocks.Seek(after.NextOffset, after.NextLine);
        while (reader.ReadBlock())
        {
            for (int record = 0; record < reader.Count; record++)
            {
                if (Table.IsData(reader, record)) yield return (reader.LineOf(record), reader.FieldsOf(record));
            }
        }
    }
}
