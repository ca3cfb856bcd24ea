using System.Collections.Concurrent;
using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>
/// Settles the notation that one of a table's files leaves open, from the table's first files. So all ranks and passes agree without
/// communicating. Those files are opened once, and only until one has the answer. Thread-safe.
/// </summary>
internal sealed class TableEvidence : ITableLayout
{
    private const int TableBytes = 1 << 20, FileBytes = 256 << 10;

    private readonly List<Lazy<Witness>> witnesses = [];
    private readonly ConcurrentDictionary<(char? Separator, string Column), char> columnMarks = [];
    private readonly ConcurrentDictionary<char, (char Mark, Notice? Doubt)> sharedMarks = [];
    private readonly ConcurrentDictionary<char, CsvDialect> dialects = [];

    private TableEvidence(DataFile[] files, TableOptions options)
    {
        long bytes = 0;
        foreach (DataFile file in files)
        {
            // A failed download must not be remembered.
            witnesses.Add(new(() => new(file, FileFormats.Open(file, options)), LazyThreadSafetyMode.PublicationOnly));
            bytes += Math.Min(file.Length, FileBytes);
            if (bytes >= TableBytes) break;
        }
    }

    /// <summary>The marks with which this process has read the files so far.</summary>
    public UsedMarks Used { get; } = new();

    /// <summary>Returns the options for the readers of some files. Private rows are never evidence.</summary>
    public static TableOptions Attach(TableOptions options, DataFile[] files)
    {
        if (options.Evidence is not null) options = options with { Evidence = null };
        bool isNeeded = files.Length > 1 && options is { SettlesNotationPerTable: true, IsolatesRows: false };
        return isNeeded ? options with { Evidence = new(files, options) } : options;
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
        return (".,".FirstOrDefault(proven.Contains), files.Select(static file => file.MarkDoubt).OfType<Notice>().FirstOrDefault());
    });

    public bool HasUnitsRow() => witnesses[0].Value.Reader is not CsvFile first || first.Layout.Header.HasUnitsRow;

    public CsvDialect FindDialect(char separator, CsvSettings settings) =>
        dialects.GetOrAdd(separator, _ => new(() => JoinStarts(separator, settings.Encoding), separator, settings));

    private IEnumerable<Witness> ListWitnesses(char? separator) =>
        witnesses.Select(static witness => witness.Value).Where(witness => witness.Reader.Separator == separator);

    private MemoryStream JoinStarts(char separator, string? encoding)
    {
        var joined = new MemoryStream();
        var buffer = new byte[FileBytes];
        foreach ((DataFile file, _) in ListWitnesses(separator))
        {
            using Stream text = TextInput.Open(DecompressedStream.Wrap(file).Open(), file.Name, encoding);
            ReadOnlySpan<byte> start = buffer.AsSpan(0, text.ReadAtLeast(buffer, FileBytes, throwOnEndOfStream: false));
            if (start.Length == FileBytes) start = start[..(start.LastIndexOfAny("\r\n"u8) + 1)];
            joined.Write(start.StartsWith("\uFEFF"u8) ? start[3..] : start);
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
