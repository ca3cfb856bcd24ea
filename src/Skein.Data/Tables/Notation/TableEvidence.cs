using System.Collections.Concurrent;
using Skein.Core.Files;

namespace Skein.Data.Tables.Notation;

/// <summary>
/// Settles the notation that one of a table's files leaves open, from the table's first files. So all ranks and passes agree without
/// communicating. Those files are opened once, and only until one has the answer. Thread-safe.
/// </summary>
/// <remarks>
/// The evidence is the table's first MiB, with at most 256 KiB of each file. Under <c>--local-data</c>, each host has its own. A
/// comma-separated file that proves a decimal point in any column needs no other file. A file that proves another mark keeps it, and a note
/// names two files that disagree. A CSV file of under 20 rows takes its separator, header and row of units from the first 32 files, if it
/// starts as they do.
/// </remarks>
internal sealed class TableEvidence : ITableLayout
{
    private const int TableBytes = 1 << 20;

    private readonly List<Lazy<Witness>> witnesses = [];
    private readonly ConcurrentDictionary<(char? Separator, string Column), char> columnMarks = [];
    private readonly ConcurrentDictionary<char, (char Mark, Notice? Doubt)> sharedMarks = [];
    private readonly ConcurrentDictionary<char, CsvDialect> dialects = [];
    private readonly ConcurrentDictionary<char, LateMarks> lateMarks = [];
    private readonly IEnumerable<FileReader> allReaders;
    private readonly Lazy<CsvSource?> firstRows;

    private TableEvidence(DataFile[] files, TableOptions options)
    {
        long bytes = 0;
        foreach (DataFile file in files)
        {
            // A failed download must not be remembered.
            witnesses.Add(new(() => new(file, FileFormats.Open(file, options)), LazyThreadSafetyMode.PublicationOnly));
            bytes += Math.Min(file.Length, FileStarts.MaxBytes);
            if (bytes >= TableBytes) break;
        }

        allReaders = files.Select((file, at) => at < witnesses.Count ? witnesses[at].Value.Reader : FileFormats.Open(file, options));
        firstRows = new(() => FileStarts.Join(files.Zip(allReaders), options), LazyThreadSafetyMode.PublicationOnly);
    }

    /// <summary>The marks with which this process has read the files so far.</summary>
    public UsedMarks Used { get; } = new();

    /// <summary>Returns the options for the readers of some files. Private rows are never evidence.</summary>
    public static TableOptions Attach(TableOptions options, DataFile[] files)
    {
        if (options.Evidence is not null) options = options with { Evidence = null };
        bool isNeeded = files.Length > 1 && options is { SettlesNotationPerTable: true, IsolatesRows: false };
        return isNeeded ? options with { Evidence = new(files, options with { SettlesNotationPerTable = false }) } : options;
    }

    /// <summary>Returns the first decimal mark that a column proves, or 0.</summary>
    /// <param name="separator">The <see cref="FileReader.Separator"/> of the files that count. The others have another writer.</param>
    /// <param name="column">The column.</param>
    public char FindMark(char? separator, string column) => columnMarks.GetOrAdd((separator, column), _ =>
        ListWitnesses(separator).Select(witness => witness.FindMark(column)).FirstOrDefault(static mark => mark != 0));

    /// <summary>Returns the mark that any column of the CSV files proves, or 0; and their first note on a number without one.</summary>
    public (char Mark, Notice? Doubt) FindSharedMark(char separator) => sharedMarks.GetOrAdd(separator, _ =>
    {
        CsvTable[] files = [.. ListWitnesses(separator).Select(static witness => ((CsvFile)witness.Reader).Layout)];
        HashSet<char> proven = [.. files.SelectMany(static file => file.MarkSamples, static (_, sample) => sample.Proven)];
        Notice? doubt = files.Select(static file => file.MarkDoubt).OfType<Notice>().FirstOrDefault();
        return (".,".FirstOrDefault(proven.Contains), doubt);
    });

    /// <summary>Searches the CSV files with a separator beyond their starts.</summary>
    public LateMarks SearchMarks(char separator) => lateMarks.GetOrAdd(separator, _ => LateMarks.Search(
        allReaders.OfType<CsvFile>().Select(static file => file.Source).Where(file => file.Separator == separator), separator));

    public CsvSource? JoinFirstRows() => firstRows.Value;

    public CsvDialect FindDialect(char separator, CsvSettings settings) =>
        dialects.GetOrAdd(separator, _ => new(() => JoinStarts(separator, settings.Decoding), separator, settings));

    private IEnumerable<Witness> ListWitnesses(char? separator) =>
        witnesses.Select(static witness => witness.Value).Where(witness => witness.Reader.Separator == separator);

    private MemoryStream JoinStarts(char separator, TextDecoding decoding)
    {
        var joined = new MemoryStream();
        foreach ((DataFile file, _) in ListWitnesses(separator))
        {
            joined.Write(FileStarts.Read(file, decoding));
            joined.WriteByte((byte)'\n');
            if (joined.Length >= TableBytes) break;
        }

        joined.Position = 0;
        return joined;
    }

    private sealed record Witness(DataFile File, FileReader Reader)
    {
        private readonly NameLookup names = new(Reader.Names);

        public char FindMark(string column)
        {
            int index = names.IndexOf(column);
            return index < 0 ? '\0' : Reader.SampleMark(index).Proven;
        }
    }
}
