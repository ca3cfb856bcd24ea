using System.Runtime.InteropServices;
using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>CSV and TSV files. Each block of an uncompressed file is a part.</summary>
internal sealed class CsvFile : FileReader
{
    private readonly CsvSource source;

    public CsvFile(DataFile file, TableOptions options) : base(file.Name, options, file.Folder)
    {
        var settings = new CsvSettings
        {
            Separator = options.Separator,
            Encoding = options.Encoding,
            HasHeader = options.HasHeader,
            DecimalMark = options.DecimalMark,
            Trained = options.Trained,
            KeepsEmptyRows = options.KeepsEmptyRows,
            KeepsMissingWords = options.KeepsMissingWords,
            KeepsFooter = options.Content is not null,
        };
        source = new(file.Open, Name, settings, Notify);
        TableHeader header = source.Table.Header;
        (Names, Notices, IndexColumn, UnnamedFields) = (header.Names, source.Table.Findings, header.IndexColumn, header.UnnamedFields);
    }

    public override IEnumerable<RawBatch> Read(int[] columns, TablePart? part)
    {
        using CsvReader reader = source.Open();
        CsvTable table = source.Table;
        bool canSeek = reader.Blocks.CanSeek;
        if (canSeek && part is { } start) reader.Blocks.Seek(start.Position, start.Line);
        var rows = new List<int>();
        Cells[] cells = [.. columns.Select(column => ColumnAt(table.Header.Fields[column], table.Numbers[column]))];
        while (reader.ReadBlock())
        {
            int skipped = 0;
            source.FindRows(reader, rows, problem => Skip(problem, ref skipped));
            TablePart place = canSeek ? new(0, reader.Blocks.Offset, reader.Blocks.Line, 0) : default;
            if (rows.Count + skipped > 0)
            {
                yield return new(cells, rows.Count, new(Name, "line", 0, [.. rows.Select(reader.LineOf)]), place, skipped);
            }

            if (canSeek && part is not null) break;
        }

        Cells ColumnAt(int field, NumberParser numbers) => new(null, row => table.TextOf(reader, rows[row], field), numbers)
        {
            TryParseAll = values => reader.TryParseNumbers(CollectionsMarshal.AsSpan(rows), field, numbers, values),
            Written = row => reader[rows[row], field],
        };
    }
}
