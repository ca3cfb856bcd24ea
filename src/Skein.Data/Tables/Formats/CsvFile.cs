using System.Runtime.InteropServices;
using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>CSV and TSV files. Each block of an uncompressed file is a part.</summary>
internal sealed class CsvFile : FileReader
{
    private readonly DataFile file;
    private readonly CsvTable table;
    private readonly TableFooter footer;
    private readonly char separator;

    public CsvFile(DataFile file, TableOptions options) : base(file.Name, options, file.Folder)
    {
        using Stream stream = file.Open();
        using var reader = new CsvReader(stream, Name, options.Separator, options.Encoding);
        (this.file, separator, table) = (file, reader.Separator, new CsvTable(reader, Name, options.HasHeader, options.DecimalMark));
        (Names, Notices) = (table.Header.Names, table.Notices);
        footer = new(ReadRecords, (line, what) => Notify($"skipped {what} at the end of {Name} (line {line})"));
    }

    public override IEnumerable<RawBatch> Read(int[] columns, TablePart? part)
    {
        using var reader = new CsvReader(file.Open(), Name, separator, Options.Encoding);
        bool canSeek = reader.Blocks.CanSeek;
        if (canSeek && part is { } start) reader.Blocks.Seek(start.Position, start.Line);
        var rows = new List<int>();
        Cells[] cells = [.. columns.Select(column => ColumnAt(table.Header.Fields[column], table.Numbers[column]))];
        while (reader.ReadBlock())
        {
            int skipped = 0;
            rows.Clear();
            long end = reader.Count == 0 ? 0 : footer.StartFor(reader.FieldsOf(reader.Count - 1));
            for (int record = 0; record < reader.Count && reader.LineOf(record) < end; record++)
            {
                if (!table.IsData(reader, record)) continue;
                if (table.FindProblem(reader, record) is { } problem) Skip(problem, ref skipped);
                else rows.Add(record);
            }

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
        };
    }

    private IEnumerable<(long Line, string[] Fields)> ReadRecords()
    {
        using var reader = new CsvReader(file.Open(), Name, separator, Options.Encoding);
        while (reader.ReadBlock())
        {
            for (int record = 0; record < reader.Count; record++)
            {
                if (table.IsData(reader, record)) yield return (reader.LineOf(record), reader.FieldsOf(record));
            }
        }
    }
}
