using System.ComponentModel;

namespace Skein.Data.Csv;

/// <summary>The layout of one CSV file, detected from its first records, and the rules that turn its records into rows.</summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed class CsvTable
{
    private readonly string name;
    private readonly long firstLine;
    private readonly bool quotesEverything;

    /// <summary>Detects the layout from the first block with records, which stays the reader's current block.</summary>
    /// <exception cref="InvalidDataException">The file is empty, or its header is unusable.</exception>
    public CsvTable(CsvReader reader, string name, bool? hasHeader = null, char? decimalMark = null)
    {
        ArgumentNullException.ThrowIfNull(reader);
        this.name = name;
        while (reader.Count == 0 && reader.ReadBlock()) continue;
        if (reader.Count > 0 && reader.WidthOf(0).Fields == 0) throw new InvalidDataException(FindProblem(reader, 0));
        string[][] sample = [.. Enumerable.Range(0, Math.Min(reader.Count, 200)).Select(reader.FieldsOf)];
        Header = new TableHeader(sample, name, hasHeader, sample.Length > 1 && reader.WidthOf(1).Fields > 0 && reader.IsQuoted(1, 0));
        firstLine = Header.Records == 0 ? 0 : reader.LineOf(Header.Records - 1) + 1;
        quotesEverything = sample.Index().All(row =>
            row.Item.Index().All(cell => cell.Item == "" || reader.IsQuoted(row.Index, cell.Index)));
        Numbers = NumberParser.Detect(
            Header.Fields.Count, reader.Count - Header.Records, (row, column) => reader[Header.Records + row, Header.Fields[column]],
            reader.Separator, decimalMark);
        // Semicolons suggest a locale with decimal commas, where 1.234 is a thousand.
        string? unclear = reader.Separator != ';' ? null : sample.Skip(Header.Records)
            .SelectMany(row => Header.Fields.Where((field, at) => Numbers[at].Mark == 0 && field < row.Length).Select(field => row[field]))
            .FirstOrDefault(static cell => cell.AsSpan().ContainsAny('.', ',') && NumberParser.IsNumber(cell));
        Notices = unclear is null
            ? Header.Notices
            : [.. Header.Notices, $"{CellText.Quote(unclear)} in {name} is read as a fraction; if it has a thousands mark, pass --decimal"];
    }

    /// <summary>The columns.</summary>
    public TableHeader Header { get; }

    /// <summary>Decisions that the user should be shown, including the header's.</summary>
    public IReadOnlyList<string> Notices { get; }

    /// <summary>Each column's number parser.</summary>
    public IReadOnlyList<NumberParser> Numbers { get; }

    /// <summary>Whether a record is below the header.</summary>
    public bool IsData(CsvReader reader, int record) => reader.LineOf(record) >= firstLine;

    /// <summary>Returns an error message if a record does not fit the header, or else null.</summary>
    public string? FindProblem(CsvReader reader, int record)
    {
        (int fields, int filled) = reader.WidthOf(record);
        if (fields == 0) return $"{name}, line {reader.LineOf(record)} has a quote that is never closed; close it or remove it";
        int stray = -1;
        foreach (int field in Header.EmptyFields) stray = reader[record, field].IsEmpty ? stray : field;
        if (stray >= 0) return $"{name}, line {reader.LineOf(record)} has a value in column {stray + 1}, which has no name; name it";
        if (fields >= Header.Width && filled <= Header.Width) return null;
        return $"{name}, line {reader.LineOf(record)} has {fields} columns, but the header has {Header.Width}; "
            + (fields < Header.Width
                ? "complete the row, or check that the file is not truncated"
                : "quote values that contain the separator");
    }

    /// <summary>
    /// A cell's text, or an empty span if it is missing. As in R, a quoted "NA" is text, unless the file quotes everything.
    /// </summary>
    public ReadOnlySpan<char> TextOf(CsvReader reader, int record, int field)
    {
        ReadOnlySpan<char> cell = reader[record, field];
        if (cell is ['\'', ..] && CellText.LooksLikeFormula(cell)) return cell[1..];
        return CellText.IsMissing(cell) && (cell.IsEmpty || quotesEverything || !reader.IsQuoted(record, field)) ? default : cell;
    }
}
