using System.Collections.Concurrent;
using Skein.Data.Storage.Lake;
using Skein.Data.Tables.Notation;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Tables.Formats;

/// <summary>One file in one format. Holds its columns and layout, but no open stream.</summary>
internal abstract class FileReader(string name, TableOptions options, string folder = "")
{
    protected const int BatchRows = 8192;
    private readonly ConcurrentDictionary<int, NumberParser> parsers = [];
    private readonly Dictionary<int, char> searchedMarks = [];
    private readonly ConcurrentDictionary<Notice, bool> readingNotices = [];

    public string Name => name;

    public string Folder => folder;

    /// <inheritdoc cref="DataFile.Lake"/>
    public LakeFile? Lake { get; init; }

    public IReadOnlyList<string> Names { get; protected set; } = [];

    public IReadOnlyList<Notice> Notices { get; protected init; } = [];

    /// <summary>The decisions that reading has taken so far.</summary>
    public IEnumerable<Notice> ReadingNotices =>
        ColumnNotices.Merge(readingNotices.Keys.OrderBy(static notice => notice.Text, StringComparer.Ordinal));

    /// <summary>Each column's stored kind, or null if it has none or no values. Empty if rows may leave columns out.</summary>
    public IReadOnlyList<ColumnKind?>? Kinds { get; protected init; }

    /// <summary>Each column's exact type, if the format has a schema.</summary>
    public IReadOnlyList<StoredType>? Types { get; protected init; }

    /// <summary>The type of each column's <see cref="Cells.Source"/>; null where a lake table may have renamed its members.</summary>
    public IReadOnlyList<Apache.Arrow.Types.IArrowType?>? SourceTypes { get; protected init; }

    /// <summary>The columns that are stored as lists or structs, and read as JSON text or vectors.</summary>
    public IReadOnlyList<string> NestedColumns { get; protected init; } = [];

    /// <summary>The columns that were written with <see cref="ColumnSpec.IsProgramString"/>.</summary>
    public IReadOnlyList<string> ProgramStrings { get; protected init; } = [];

    /// <summary>The column that holds pandas' index or R's row names, or null.</summary>
    public string? IndexColumn { get; protected init; }

    /// <inheritdoc cref="TableHeader.DropsIndex"/>
    public bool DropsIndex { get; protected init; }

    /// <summary>The number of fields in a row, if the file has no header.</summary>
    public int? UnnamedFields { get; protected init; }

    /// <inheritdoc cref="CsvSource.IsUnquoted"/>
    public bool IsUnquoted { get; protected init; }

    /// <summary>The field separator; null unless the file is CSV.</summary>
    public virtual char? Separator => null;

    public virtual IReadOnlyList<TablePart>? KnownParts => null;

    /// <summary>Each column's time zone, or null for clock times without one. The list is null if all timestamps are UTC.</summary>
    protected IReadOnlyList<TimeZoneInfo?>? Zones { get; init; }

    protected TableOptions Options => options;

    /// <summary>Reads the distinct <paramref name="columns"/> of some rows. A batch is valid until the next.</summary>
    public abstract IEnumerable<RawBatch> Read(int[] columns, RowRange range);

    /// <summary>Scans for the start and last line of each block. The start is the default where reading cannot begin.</summary>
    public virtual IEnumerable<(FileBlock Start, long LastLine)> ListBlocks()
    {
        if (KnownParts is { } parts && Lake?.Deleted is null)
        {
            return parts.Select(static part => (new FileBlock(part.Position, part.Line), part.Line + part.Rows - 1));
        }

        return Read([], RowRange.All).Where(static batch => batch.Count > 0)
            .Select(static batch => (new FileBlock(batch.Part.Position, batch.Part.Line), batch.Places.NumberOf(batch.Count - 1)));
    }

    /// <summary>Finds the cut at the end of a rank's bytes. By default, the rank that has the file's middle takes all rows.</summary>
    /// <param name="bytes">The rank's bytes.</param>
    /// <param name="start">Where the previous rank ended; null to guess.</param>
    public virtual FileSurvey Survey(ByteRange bytes, RowRange? start) => new(bytes.Scale(2).To > 0 ? null : 0);

    /// <summary>Completes the opening of a divided file with the surveys of all its ranks, in order.</summary>
    public virtual void Adopt(FileSurvey[] surveys)
    {
    }

    /// <summary>Whether a format with typed values stores a column's values, if it has any, as strings.</summary>
    public virtual bool StoresText(int column) => Kinds is [_, ..] && Kinds[column] is ColumnKind.Text or null;

    /// <summary>Returns the evidence for a column's decimal mark at the start of the file. Stored numbers are none.</summary>
    public virtual MarkSample SampleMark(int column)
    {
        if (!StoresText(column)) return default;
        using IEnumerator<RawBatch> batches = Read([column], RowRange.All).GetEnumerator();
        return batches.MoveNext() ? MarkSample.Take(batches.Current.Count, batches.Current.Columns[0].TextOf) : default;
    }

    /// <summary>Keeps a batch of a wide table at about a million cells.</summary>
    protected static int RowsFor(int columns) => Math.Clamp((1 << 20) / Math.Max(1, columns), 16, BatchRows);

    /// <summary>The decimal mark of a column's text; null to detect it from the column's first cells.</summary>
    protected virtual char? DecimalMarkOf(int column) => options.DecimalMark;

    /// <summary>The decimal mark that a column had in a model's training data, if it can apply to this file's values.</summary>
    protected virtual char? TrainedMarkOf(int column) => options.Trained?.Find(Names[column])?.DecimalMark;

    /// <summary>Returns the mark that later rows prove for a column, or 0.</summary>
    /// <param name="column">A column whose first rows prove none.</param>
    /// <param name="fitsBoth">Whether the number that is being read allows both marks, so that a guess may need a note.</param>
    protected virtual char FindLateMark(int column, bool fitsBoth) => '\0';

    protected Cells CellsOf(int index, Column column)
    {
        if (column.Digits is { } digits)
        {
            if (column.Kind == ColumnKind.Number && !options.RoundsDecimals) return new(null, row => digits[row], new NumberParser('.'));
            if (column.Kind == ColumnKind.Vector && options.SpellsUnsignedLists) column = Column.FromTexts(column.Name, digits);
        }

        if (column.Kind == ColumnKind.DateTime)
        {
            return new(WithinCalendar(column), null, null!) { Zone = Zones is null ? TimeZoneInfo.Utc : Zones[index] };
        }

        if (column.Kind != ColumnKind.Text) return new(column, null, null!);
        return CellsOf(index, column.Length, row => column.Texts[row]) with { Strings = column.As<string?>() };
    }

    protected Cells CellsOf(int column, int rows, Func<int, ReadOnlySpan<char>> text) =>
        new(null, text, parsers.GetOrAdd(column, _ => CreateParser(column, rows, text)));

    /// <summary>Returns a column's parser from the file's first batch, or without any cells if <paramref name="rows"/> is null.</summary>
    protected virtual NumberParser Detect(int column, int? rows, Func<int, ReadOnlySpan<char>> text) =>
        rows is { } count && DecimalMarkOf(column) is null && TrainedMarkOf(column) is { } trained
            ? NumberParser.Following(trained, count, row => text(row), '\0', name)
            : NumberParser.Detect(1, rows ?? 0, (row, _) => text(row), null, DecimalMarkOf(column))[0];

    /// <summary>Runs a call into a format's library, whose many kinds of error all mean that the file is damaged.</summary>
    protected T Guard<T>(string format, Func<T> call, string place = "")
    {
        try
        {
            return call();
        }
        catch (Exception error) when (DownloadException.Behind(error) is { } download)
        {
            throw download;
        }
        catch (Exception error) when (error is not (UnauthorizedAccessException or FileNotFoundException or OperationCanceledException)
            && !error.Message.StartsWith(name, StringComparison.Ordinal))
        {
            string cause = error.GetBaseException().Message.Split('\n')[0];
            throw new InvalidDataException($"{name}{place} is truncated, damaged or not {format}: {cause}", error);
        }
    }

    protected void Notify(Notice notice) => readingNotices.TryAdd(notice, true);

    /// <summary>Counts a bad row, or throws unless such rows are to be skipped.</summary>
    protected void Skip(string problem, ref int skipped)
    {
        // A malformed record may have swallowed its neighbours.
        if (options.IsolatesRows) throw new InvalidDataException($"{problem}. It cannot be skipped: {RowIsolation.Reason}");
        if (!options.SkipBadRows) throw BatchConverter.BadRow(problem);
        skipped++;
    }

    private NumberParser CreateParser(int column, int rows, Func<int, ReadOnlySpan<char>> text)
    {
        if (options.IsolatesRows) return NumberParser.CreateFixed(options.DecimalMark);

        // Strings that prove no mark ask the table at their first number with one.
        TableEvidence? table = StoresText(column) ? options.Evidence : null;
        bool settlesLate = options.IsDivided || (table is not null && MarkSample.Take(rows, text.Invoke).Proven == 0);
        NumberParser parser = Detect(column, settlesLate ? null : rows, text);
        table?.Used.Add(Names[column], parser.Mark, name);
        char? proven = null;
        return parser.Copy(Settle, CreateDashNotifier(column));

        char Settle(char own, bool fitsBoth)
        {
            proven ??= FindProvenMark(column);
            char mark = proven.Value;
            if (mark == 0) mark = FindLateMark(column, fitsBoth);
            if (mark == 0) mark = own != 0 && !settlesLate ? own : SearchMark(column);
            if (Separator is not null || StoresText(column)) options.Evidence?.Used.Add(Names[column], mark, name);
            return mark;
        }
    }

    private char FindProvenMark(int column)
    {
        if (options.Evidence is not { } table) return '\0';
        MarkSample own = SampleMark(column);
        return own.Unclear is null ? own.Proven : table.FindMark(Separator, Names[column]);
    }

    private Action? CreateDashNotifier(int column)
    {
        if (options.Trained?.DashedCents ?? options.ReadsDashedCents) return null;
        var notice = new Notice(NoticeCode.AmbiguousValues,
            $"column '{Names[column]}' has prices such as '450,-', which models and runs of data rules 1 to 5 read as negative: "
            + "train a new model to read them correctly");
        return () => Notify(notice);
    }

    // The first number that decides a column's mark may be in another share. The other open columns mostly have theirs in the same batch.
    private char SearchMark(int column)
    {
        lock (searchedMarks)
        {
            if (searchedMarks.TryGetValue(column, out char known)) return known;
            int[] open = [.. parsers.Where(static pair => pair.Value.Mark == 0).Select(static pair => pair.Key).Union([column])
                .Except(searchedMarks.Keys).Order()];
            var probes = new NumberParser?[open.Length];
            var missing = MissingValues.Of(options.AllMissing);
            foreach (RawBatch batch in Read(open, RowRange.All))
            {
                foreach ((int at, Cells cells) in batch.Columns.Index().Where(static one => one.Item.Text is not null))
                {
                    NumberParser probe = probes[at] ??= Detect(open[at], batch.Count, cells.Text!);
                    for (int row = 0; row < batch.Count && probe.Mark == 0; row++)
                    {
                        if (missing?.Contains(cells.TextOf(row)) != true) _ = probe.TryParse(cells.TextOf(row), out _);
                    }

                    if (probe.Mark != 0) searchedMarks[open[at]] = probe.Mark;
                }

                if (searchedMarks.TryGetValue(column, out known)) return known;
            }

            foreach (int other in open) searchedMarks.TryAdd(other, '\0');
            return '\0';
        }
    }

    // Databases store "infinity" and "never" as timestamps that no calendar has.
    private Column WithinCalendar(Column times)
    {
        double[]? kept = null;
        bool hasLost = false;
        ReadOnlySpan<double> seconds = times.Numbers;
        for (int row = 0; row < seconds.Length; row++)
        {
            if (seconds[row] is not (< DateText.Min or >= DateText.Max)) continue;
            // A float64 rounds the last microseconds of the year 9999 up.
            bool isRounded = options.KeepsSource && seconds[row] == DateText.Max;
            (kept ??= seconds.ToArray())[row] = isRounded ? Math.BitDecrement((double)DateText.Max) : double.NaN;
            hasLost |= !isRounded;
        }

        if (kept is null) return times;
        if (!hasLost) return new(times.Name, ColumnKind.DateTime, kept);
        Notify(new(NoticeCode.MissingValues,
            $"column '{times.Name}' of {name} has timestamps outside the years 1 to 9999, which are read as missing"));
        return new(times.Name, ColumnKind.DateTime, kept);
    }
}
