using Skein.Data;
using Skein.Data.Tables;
using Skein.Data.Tables.Formats;
using Skein.Data.Tables.Shares;
using Skein.Preprocessing.Csv;

namespace Skein.Jobs.Records.Mapping;

/// <summary>Consecutive rows. Only <paramref name="Rows"/> stays valid after the next batch is read.</summary>
/// <param name="Rows">The converted rows.</param>
/// <param name="Stored">The stored cells of each column.</param>
/// <param name="StoredRows">Each row's index among those; null if they are the same rows.</param>
internal sealed record InputBatch(TableBatch Rows, Cells[] Stored, int[]? StoredRows);

/// <summary>The files of a map's input. A rank opens its share of them, and any other once it reads a part. Thread-safe.</summary>
internal sealed class MapInput
{
    // Bound the size of the indexes, and the bytes that are read before a part's first row.
    private const long UsualBlocks = 4096, LargestBlockBytes = 16 << 20;

    private readonly Table share;
    private readonly Lazy<FileReader>[] readers;
    private readonly IReadOnlyList<ColumnSpec> columns;

    private MapInput(Table share, Lazy<FileReader>[] readers, FileIndex[] indexes, IReadOnlyList<ColumnSpec> columns)
    {
        this.share = share;
        this.readers = readers;
        this.columns = columns;
        Indexes = indexes;
        Lines = new(indexes);
    }

    public FileIndex[] Indexes { get; }

    public TableLines Lines { get; }

    /// <summary>Opens a table, and fills in the indexes that are not yet known. Collective.</summary>
    /// <exception cref="InvalidDataException">A file is not a table, or lacks a column.</exception>
    public static MapInput Open(
        Table table, FileIndex?[] known, Func<Table, IReadOnlyList<ColumnSpec>> chooseColumns, ReadingGroup ranks,
        CancellationToken cancellationToken)
    {
        DataFile[] files = table.StoredFiles;
        Lazy<FileReader>[] readers =
            [.. files.Select((file, at) => new Lazy<FileReader>(() => FileIndex.Open(file, known[at], table.Options)))];
        long blockBytes = Math.Min(files.Sum(static file => file.Length) / UsualBlocks, LargestBlockBytes);
        int[] local = ranks.ShareOf(Enumerable.Range(0, files.Length).ToArray());
        FileIndex[] indexes = ranks.Collect(ranks.ShareOf(files).DownloadAhead().Zip(local, OpenFile), cancellationToken);
        indexes.CopyTo(known, 0);
        FileSlice[] slices = ranks.Together(() => Array.ConvertAll(local, at => new FileSlice(readers[at].Value, RowRange.All)));
        Table share = table.WithSlices(ranks, slices);
        if (share.IgnoresSheet()) throw new InvalidDataException($"{table.Name} is not a workbook: remove --sheet");
        IReadOnlyList<ColumnSpec> columns = chooseColumns(share);
        return new(share, readers, indexes, [.. columns.Select(column => column with { Name = share.GetColumn(column.Name) })]);

        FileIndex OpenFile(DataFile file, int at)
        {
            FileReader reader = readers[at].Value;
            return known[at] ?? FileIndex.Scan(reader, file.Length, blockBytes, cancellationToken);
        }
    }

    public BatchConverter CreateConverter() => share.ConverterFor(columns);

    /// <summary>Reads a file from a block to its end. Rows before <paramref name="line"/> may be left out.</summary>
    public IEnumerable<RawBatch> ReadFrom(int file, FileBlock block, long line, int[] indices)
    {
        FileReader reader = readers[file].Value;
        // Formats with malformed rows count them by batch, so their batches must be the same for every part.
        long first = reader is ParquetFile ? line : block.Line;
        return share.ReadRaw(new FileSlice(reader, new(block.Position, block.Line, first)), indices);
    }

    /// <summary>Returns the decisions that the readers of all ranks have taken. Collective.</summary>
    /// <param name="hasReadAll">Whether they have read every part.</param>
    public List<Notice> GatherNotices(bool hasReadAll)
    {
        const int MaxNotices = 10;
        IEnumerable<Notice> local = readers.Where(static file => file.IsValueCreated).SelectMany(static file => file.Value.ReadingNotices);
        Notice[][] ofRanks = share.Group.AllGather(FooterNotices.Merge(local).Take(MaxNotices).ToArray());
        List<Notice> notices = [.. share.GatherFindings()];
        notices.AddRange(ofRanks.SelectMany(static some => some).Take(MaxNotices));
        foreach (string value in hasReadAll ? share.GatherUnseenMissing() : [])
        {
            notices.Add(NoticeCode.UnmatchedOption, $"no mapped cell of {share.Name} is {CellText.Quote(value)}, which --missing names");
        }

        return [.. FooterNotices.Merge(notices)];
    }

    // An object store checks the version with each request. A lake table appends its own version to the file's.
    public void RefuseChange(int index)
    {
        DataFile file = share.StoredFiles[index];
        using Stream content = file.Open();
        if (content is not FileStream local || file.Version.StartsWith(DataVersion.Of(local), StringComparison.Ordinal)) return;
        throw new InvalidDataException($"{file.Name} has changed during the map: wait for its writer, and run the program again");
    }
}
