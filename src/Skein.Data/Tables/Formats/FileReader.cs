using System.Collections.Concurrent;
using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>One file in one format. Holds its columns and layout, but no open stream.</summary>
internal abstract class FileReader(string name, TableOptions options, string folder = "")
{
    protected const int BatchRows = 8192;
    private readonly ConcurrentDictionary<int, NumberParser> parsers = [];
    private readonly ConcurrentDictionary<Notice, bool> readingNotices = [];

    public string Name => name;

    public string Folder => folder;

    public IReadOnlyList<string> Names { get; protected init; } = [];

    public IReadOnlyList<Notice> Notices { get; protected init; } = [];

    /// <summary>The decisions that reading has taken so far.</summary>
    public IEnumerable<Notice> ReadingNotices => readingNotices.Keys.OrderBy(static notice => notice.Text, StringComparer.Ordinal);

    /// <summary>Each column's stored kind, or null where the format has none. Empty if rows may leave columns out.</summary>
    public IReadOnlyList<ColumnKind?>? Kinds { get; protected init; }

    /// <summary>The columns that are stored as lists or structs, and read as JSON text or vectors.</summary>
    public IReadOnlyList<string> NestedColumns { get; protected init; } = [];

    /// <summary>The column that holds pandas' index or R's row names, or null.</summary>
    public string? IndexColumn { get; protected init; }

    /// <summary>The number of fields in a row, if the file has no header.</summary>
    public int? UnnamedFields { get; protected init; }

    public virtual IReadOnlyList<TablePart>? KnownParts => null;

    /// <summary>Each column's time zone, or null for clock times without one. The list is null if all timestamps are UTC.</summary>
    protected IReadOnlyList<TimeZoneInfo?>? Zones { get; init; }

    protected TableOptions Options => options;

    /// <summary>Reads the distinct <paramref name="columns"/> of one part, or of the whole file. A batch is valid until the next.</summary>
    public abstract IEnumerable<RawBatch> Read(int[] columns, TablePart? part);

    /// <summary>Whether a format with typed values stores a column as strings.</summary>
    public virtual bool StoresText(int column) => Kinds?.ElementAtOrDefault(column) == ColumnKind.Text;

    /// <summary>Keeps a batch of a wide table at about a million cells.</summary>
    protected static int RowsFor(int columns) => Math.Clamp((1 << 20) / Math.Max(1, columns), 16, BatchRows);

    /// <summary>The decimal mark of a column's text; null to detect it from the column's first cells.</summary>
    protected virtual char? DecimalMarkOf(int column) => options.DecimalMark;

    /// <summary>The decimal mark that a column had in a model's training data, if it can apply to this file's values.</summary>
    protected virtual char? TrainedMarkOf(int column) => options.Trained?.Find(Names[column])?.DecimalMark;

    protected Cells CellsOf(int index, Column column)
    {
        if (column.Kind == ColumnKind.DateTime) column = WithinCalendar(column);
        if (column.Kind != ColumnKind.Text) return new(column, null, null!) { Zone = Zones is null ? TimeZoneInfo.Utc : Zones[index] };
        NumberParser parser = parsers.GetOrAdd(index, _ => DecimalMarkOf(index) is null && TrainedMarkOf(index) is { } trained
            ? NumberParser.Following(trained, column.Length, row => column.Texts[row], '\0', name)
            : NumberParser.Detect(1, column.Length, (row, _) => column.Texts[row], null, DecimalMarkOf(index))[0]);
        return new(null, row => column.Texts[row], parser);
    }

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
    protected void Skip(string problem, ref int skipped) => skipped += options.SkipBadRows ? 1 : throw BatchConverter.BadRow(problem);

    // Databases store "infinity" and "never" as timestamps that no calendar has.
    private Column WithinCalendar(Column times)
    {
        double[]? kept = null;
        for (int row = 0; row < times.Length; row++)
        {
            if (times.Numbers[row] is < DateText.Min or >= DateText.Max) (kept ??= times.Numbers.ToArray())[row] = double.NaN;
        }

        if (kept is null) return times;
        Notify(new(NoticeCode.MissingValues,
            $"column '{times.Name}' of {name} has timestamps outside the years 1 to 9999, which are read as missing"));
        return new(times.Name, ColumnKind.DateTime, kept);
    }
}
