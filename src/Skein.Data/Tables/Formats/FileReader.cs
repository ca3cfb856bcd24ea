using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>One file in one format. Holds its columns and layout, but no open stream.</summary>
internal abstract class FileReader(string name, TableOptions options, string folder = "")
{
    protected const int BatchRows = 8192;
    private readonly System.Collections.Concurrent.ConcurrentDictionary<int, NumberParser> parsers = [];

    public string Name => name;

    public string Folder => folder;

    public IReadOnlyList<string> Names { get; protected init; } = [];

    public IReadOnlyList<string> Notices { get; protected init; } = [];

    /// <summary>Each column's stored kind, or null where the format has none. Empty if rows may leave columns out.</summary>
    public IReadOnlyList<ColumnKind?>? Kinds { get; protected init; }

    public virtual IReadOnlyList<TablePart>? KnownParts => null;

    protected TableOptions Options => options;

    /// <summary>Reads the distinct <paramref name="columns"/> of one part, or of the whole file. A batch is valid until the next.</summary>
    public abstract IEnumerable<RawBatch> Read(int[] columns, TablePart? part);

    /// <summary>Keeps a batch of a wide table at about a million cells.</summary>
    protected static int RowsFor(int columns) => Math.Clamp((1 << 20) / Math.Max(1, columns), 16, BatchRows);

    protected Cells CellsOf(int index, Column column)
    {
        if (column.Kind != ColumnKind.Text) return new(column, null, null!);
        NumberParser parser = parsers.GetOrAdd(
            index, _ => NumberParser.Detect(1, column.Length, (row, _) => column.Texts[row], null, options.DecimalMark)[0]);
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

    /// <summary>Counts a bad row, or throws unless such rows are to be skipped.</summary>
    protected void Skip(string problem, ref int skipped) => skipped += options.SkipBadRows ? 1 : throw BatchConverter.BadRow(problem);
}

/// <summary>A batch's cells in one column, as stored: either typed values, or text (empty if missing) with its number parser.</summary>
internal sealed record Cells(Column? Typed, Func<int, ReadOnlySpan<char>>? Text, NumberParser Numbers)
{
    /// <summary>Parses all cells as numbers at once, and returns false if some need the general conversion.</summary>
    public Func<double[], bool>? TryParseAll { get; init; }

    public static Cells Constant(string? text) => new(null, _ => text, new NumberParser());

    public ReadOnlySpan<char> TextOf(int row) => Text is null ? Typed!.Format(row) : Text(row);
}

/// <summary>Rows as stored, before conversion to the requested kinds.</summary>
internal sealed record RawBatch(Cells[] Columns, int Count, RowPlaces Places, TablePart Part = default, int Skipped = 0);

/// <summary>Columns in memory.</summary>
internal sealed class MemoryReader : FileReader
{
    private readonly Column[] all;

    public MemoryReader(IReadOnlyList<Column> columns) : base("the table", new())
    {
        all = [.. columns];
        if (all.DistinctBy(static column => column.Length).Count() != 1)
        {
            throw new ArgumentException("a table needs one or more columns of equal length", nameof(columns));
        }

        Names = [.. all.Select(static column => column.Name)];
    }

    public override IEnumerable<RawBatch> Read(int[] columns, TablePart? part)
    {
        for (int start = 0; start < all[0].Length; start += BatchRows)
        {
            int count = Math.Min(BatchRows, all[0].Length - start);
            yield return new([.. columns.Select(at => CellsOf(at, all[at].Slice(start, count)))], count, new(Name, "row", start + 1));
        }
    }
}
