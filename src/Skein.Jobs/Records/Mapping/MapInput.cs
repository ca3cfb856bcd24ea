using Skein.Data;
using Skein.Data.Csv;
using Skein.Data.Records;

namespace Skein.Jobs;

/// <summary>Consecutive rows, with one entry of <paramref name="Cells"/> for each member. Valid until the next batch is read.</summary>
internal sealed record MapBatch(TableBatch Rows, MemberCells[] Cells);

/// <summary>The parts of a map's input. A rank opens its share of the files, and any other once it reads a part. Thread-safe.</summary>
internal sealed class MapInput
{
    private readonly Table share;
    private readonly Lazy<FileReader>[] readers;
    private readonly (int File, RowRange Rows)[] parts;
    private readonly IReadOnlyList<ColumnSpec> columns;

    private MapInput(Table share, Lazy<FileReader>[] readers, FileSurvey[][] cuts, IReadOnlyList<ColumnSpec> columns)
    {
        this.share = share;
        this.readers = readers;
        this.columns = columns;
        parts = [.. cuts.SelectMany(static (surveys, file) => FileCuts.ListRanges(surveys).Select(rows => (file, rows)))];
    }

    public int PartCount => parts.Length;

    /// <summary>Opens a table with the cuts of each file. Collective.</summary>
    /// <exception cref="InvalidDataException">A file is not a table, or lacks a column.</exception>
    public static MapInput Open(Table table, FileSurvey[][] cuts, IReadOnlyList<ColumnSpec> columns, ReadingGroup ranks)
    {
        Lazy<FileReader>[] readers =
            [.. table.StoredFiles.Zip(cuts, (file, surveys) => new Lazy<FileReader>(() => FileCuts.Open(file, surveys, table.Options)))];
        IEnumerable<FileSlice> local = ranks.ShareOf(table.StoredFiles).DownloadAhead()
            .Zip(ranks.ShareOf(readers), static (_, reader) => new FileSlice(reader.Value, RowRange.All));
        FileSlice[] slices = ranks.Together(local.ToArray);
        Table share = table.WithSlices(ranks, slices);
        if (share.IgnoresSheet()) throw new InvalidDataException($"{table.Name} is not a workbook: remove --sheet");
        return new(share, readers, cuts, [.. columns.Select(column => column with { Name = share.GetColumn(column.Name) })]);
    }

    /// <exception cref="InvalidDataException">A row is bad, or the file has changed since it was listed.</exception>
    public IEnumerable<MapBatch> Read(int part)
    {
        (int file, RowRange range) = parts[part];
        BatchConverter converter = share.ConverterFor(columns);
        foreach (RawBatch stored in share.ReadRaw(new FileSlice(readers[file].Value, range), converter.Indices))
        {
            TableBatch rows = converter.Convert(stored);
            bool[]? isBad = rows.RowCount < stored.Count ? converter.FindBadRows(stored) : null;
            int[]? kept = isBad is null ? null : [.. Enumerable.Range(0, stored.Count).Where(row => !isBad[row])];
            yield return new(rows, [.. rows.Columns.Zip(stored.Columns, (column, cells) => new MemberCells(column, cells, kept))]);
        }

        RefuseChange(share.StoredFiles[file]);
    }

    /// <summary>Returns the decisions that the readers of all ranks have taken. Collective.</summary>
    /// <param name="hasReadAll">Whether they have read every part.</param>
    public List<Notice> GatherNotices(bool hasReadAll)
    {
        const int MostNotices = 10;
        IEnumerable<Notice> local = readers.Where(static file => file.IsValueCreated).SelectMany(static file => file.Value.ReadingNotices);
        Notice[][] ofRanks = share.Group.AllGather(local.Take(MostNotices).ToArray());
        List<Notice> notices = [.. share.GatherFindings()];
        notices.AddRange(ofRanks.SelectMany(static some => some).Take(MostNotices));
        foreach (string value in hasReadAll ? share.GatherUnseenMissing() : [])
        {
            notices.Add(NoticeCode.OptionEffect, $"no mapped cell of {share.Name} is {CellText.Quote(value)}, which --missing names");
        }

        return notices;
    }

    // An object store checks the version with each request. A lake table appends its own version to the file's.
    private static void RefuseChange(DataFile file)
    {
        using Stream content = file.Open();
        if (content is not FileStream local || file.Version.StartsWith(DataVersion.Of(local), StringComparison.Ordinal)) return;
        throw new InvalidDataException($"{file.Name} has changed during the map: wait for its writer, and run the program again");
    }
}
