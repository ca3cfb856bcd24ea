using System.IO.Compression;
using System.Xml;
using System.Xml.Linq;
using ExcelDataReader;

namespace Skein.Data.Tables.Formats;

/// <summary>
/// The part of a worksheet that holds values. The workbook reader also counts cells that are only formatted, and one of those in the last
/// row and column gives a sheet 17 billion cells.
/// </summary>
/// <param name="Rows">The last row to read.</param>
/// <param name="Columns">The number of columns to read.</param>
/// <param name="StrayCell">The address of a value that is so far from the others that the sheet is too large to read, or null.</param>
internal sealed record SheetExtent(int Rows, int Columns, string? StrayCell = null)
{
    // Up to this many cells are read without a look at them. Beyond it, one in a thousand must have a value.
    private const long FreeCells = 1 << 24, MaxCellsPerValue = 1000;

    /// <summary>Measures the current sheet of a reader of <paramref name="file"/>.</summary>
    public static SheetExtent Of(DataFile file, IExcelDataReader reader)
    {
        var reported = new SheetExtent(int.MaxValue, reader.FieldCount);
        if ((long)reader.RowCount * reader.FieldCount <= FreeCells / 16) return reported;
        using Stream stream = file.Open();
        if (stream.ReadByte() != 'P') return reported;
        using var zip = new ZipArchive(stream);
        using XmlReader? sheet = Open(zip, PartOf(zip, reader.Name));
        return sheet is null ? reported : Measure(sheet, reader.FieldCount);
    }

    private static SheetExtent Measure(XmlReader sheet, int fields)
    {
        (int row, int column, int rows, int columns, long values) = (0, 0, 0, 0, 0);
        string? address = null, farthest = null;
        while (sheet.Read())
        {
            if (sheet.NodeType != XmlNodeType.Element) continue;
            switch (sheet.LocalName)
            {
                case "row":
                    (row, column) = (sheet.GetAttribute("r") is { } number ? XmlConvert.ToInt32(number) : row + 1, 0);
                    break;
                case "c":
                    address = sheet.GetAttribute("r");
                    column = address?.TakeWhile(char.IsAsciiLetterUpper).Aggregate(0, static (sum, letter) => (sum * 26) + letter - 'A' + 1)
                        ?? column + 1;
                    break;
                case "v" or "is" when !sheet.IsEmptyElement:
                    if (row > rows || column > columns) farthest = address ?? $"{column} of row {row}";
                    (rows, columns, values) = (Math.Max(rows, row), Math.Max(columns, column), values + 1);
                    break;
            }
        }

        bool isScattered = (long)rows * fields > FreeCells && (long)rows * columns > MaxCellsPerValue * values;
        return new(rows, Math.Min(columns, fields), isScattered ? farthest : null);
    }

    private static string? PartOf(ZipArchive zip, string sheet)
    {
        XElement? entry = Find("workbook.xml", "sheet", "name", sheet);
        string? id = entry?.Attributes().FirstOrDefault(static one => one.Name.LocalName == "id")?.Value;
        return (string?)Find("_rels/workbook.xml.rels", "Relationship", "Id", id)?.Attribute("Target");

        XElement? Find(string part, string element, string key, string? value)
        {
            using XmlReader? xml = Open(zip, part);
            if (xml is null) return null;
            return XElement.Load(xml).Descendants()
                .FirstOrDefault(one => one.Name.LocalName == element && (string?)one.Attribute(key) == value);
        }
    }

    // The name of a part is absolute, or relative to the folder xl.
    private static XmlReader? Open(ZipArchive zip, string? part)
    {
        string name = part is ['/', .. var absolute] ? absolute : $"xl/{part}";
        ZipArchiveEntry? entry =
            zip.Entries.FirstOrDefault(one => one.FullName.Replace('\\', '/').Equals(name, StringComparison.OrdinalIgnoreCase));
        return entry is null ? null : XmlReader.Create(entry.Open(), new() { CloseInput = true, CheckCharacters = false });
    }
}
