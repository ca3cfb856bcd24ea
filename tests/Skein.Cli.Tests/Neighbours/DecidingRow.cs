using System.Text;
using Skein.Cli.Tests.Formats;
using Skein.Data;
using Skein.Data.Schemas;
using Skein.Data.Tables.Writing;

namespace Skein.Cli.Tests.Neighbours;

/// <summary>A column whose cells are all alike, and one more cell from which a reader could infer how to read them.</summary>
/// <param name="Type">The column's type.</param>
/// <param name="Usual">The other rows' cell.</param>
/// <param name="Odd">The further row's cell. Text files are written in Latin-1, and nothing is escaped in CSV.</param>
/// <param name="Refusal">A part of the error for the table with that row; null if it is read.</param>
internal sealed record DecidingRow(ColumnType Type, string Usual, string Odd, string? Refusal = null)
{
    private const string AllFormats = "csv tsv jsonl json xlsx parquet arrow";

    public static Dictionary<string, DecidingRow> All { get; } = new()
    {
        ["copy"] = new(ColumnType.Number, "4", "4"),
        ["decimal comma"] = new(ColumnType.Number, "4.250", "999,50", "--decimal"),
        ["declared comma"] = new(ColumnType.Number, "4.250", "999,50") { Options = new() { DecimalMark = ',' } },
        ["thousands"] = new(ColumnType.Number, "4.250", "1,250", "--decimal"),
        ["unit"] = new(ColumnType.Number, "4", "5 kg"),
        ["placeholder"] = new(ColumnType.Number, "4", "-999999999"),
        ["time"] = new(ColumnType.Number, "12:30", "5") { Rows = 1 },
        ["date order"] = new(ColumnType.DateTime, "01/02/2024", "01/25/2024", "--date-order"),
        ["declared order"] = new(ColumnType.DateTime, "01/02/2024", "25/01/2024") { Options = new() { DayFirst = false } },
        ["text among codes"] = new(ColumnType.Category, "007", "seven"),
        ["encoding"] = new(ColumnType.Category, "\u00C2\u00B5", "\u00E9", "--encoding") { Formats = "csv tsv jsonl json" },
        ["quoted word"] = new(ColumnType.Category, "NA", "\"NA\"") { Formats = "csv tsv" },
        ["escape"] = new(ColumnType.Category, @"""a\\b""", @"""c\""d""") { Formats = "csv tsv" },
        ["stray quotes"] = new(ColumnType.Category, "\"a\"", "5\" by 6\" by 7\"") { Formats = "tsv", Rows = 2 },
        ["open quote"] = new(ColumnType.Category, "5\"", "\"a", "--quote") { Formats = "csv tsv" },
        ["further field"] = new(ColumnType.Category, "a", "a;b", "cannot be skipped") { Formats = "csv" },
        ["rival key"] = new(ColumnType.Category, "a", "a\",\"x\":\"b", "keep only one") { Formats = "jsonl json" },
    };

    public string Formats { get; init; } = AllFormats;

    public int Rows { get; init; } = 8;

    public TableOptions Options { get; init; } = new();

    public DataSchema Schema => new()
    {
        Target = new("y", ColumnType.Category) { Values = ["no", "yes"] },
        Columns = [new("x", Type) { DayFirst = true, Values = ["NA", "a", @"a\b"] }],
    };

    /// <summary>Writes the table in the format of a path, with the further row at the top or without it.</summary>
    public string Write(string path, bool hasOddRow)
    {
        string[] cells = [.. Enumerable.Repeat(Odd, hasOddRow ? 1 : 0), .. Enumerable.Repeat(Usual, Rows)];
        string[][] rows = [["X", "y"], .. cells.Select(static cell => new[] { cell, "no" })];
        IEnumerable<string> objects = cells.Select(static cell => $$"""{"X":"{{cell}}","y":"no"}""");
        IEnumerable<string>? lines = Path.GetExtension(path) switch
        {
            ".csv" => rows.Select(static row => string.Join(';', row)),
            ".tsv" => rows.Select(static row => string.Join('\t', row)),
            ".jsonl" => objects,
            ".json" => ["[", string.Join(',', objects), "]"],
            _ => null,
        };
        if (lines is not null) File.WriteAllLines(path, lines, Encoding.Latin1);
        else if (path.EndsWith(".xlsx", StringComparison.Ordinal)) AwkwardTable.WriteWorkbook(path, rows.Select(ToXml));
        else if (path.EndsWith(".arrow", StringComparison.Ordinal)) WriteArrow(path, cells);
        else WriteTyped(path, Column.FromTexts("X", cells), Column.FromTexts("y", Array.ConvertAll(cells, static _ => "no")));
        return path;
    }

    private static string ToXml(string[] row) =>
        string.Concat(row.Select(static cell => $"""<c t="inlineStr"><is><t>{cell}</t></is></c>"""));

    private static void WriteArrow(string path, string[] cells)
    {
        using Apache.Arrow.RecordBatch batch = new Apache.Arrow.RecordBatch.Builder()
            .Append("X", nullable: true, column => column.String(texts => texts.AppendRange(cells)))
            .Append("y", nullable: true, column => column.String(texts => texts.AppendRange(cells.Select(static _ => "no"))))
            .Build();
        using var writer = new Apache.Arrow.Ipc.ArrowFileWriter(File.Create(path), batch.Schema);
        writer.WriteRecordBatch(batch);
        writer.WriteEnd();
    }

    private static void WriteTyped(string path, params Column[] columns) =>
        TableWriter.Write(path, [.. columns.Select(static column => new ColumnSpec(column.Name, column.Kind))], [columns]);
}
