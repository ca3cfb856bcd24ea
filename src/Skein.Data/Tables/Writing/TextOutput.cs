using System.Text.Encodings.Web;
using System.Text.Json;
using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>Writes UTF-8 CSV that Skein reads back unchanged, and in which no text runs as a spreadsheet formula.</summary>
internal static class CsvOutput
{
    private static readonly System.Buffers.SearchValues<char> Special = System.Buffers.SearchValues.Create(",;|\t\"\r\n");

    public static void Write(Stream stream, char separator, IReadOnlyList<ColumnSpec> columns, IEnumerable<IReadOnlyList<Column>> batches)
    {
        using var writer = new StreamWriter(stream, bufferSize: 64 << 10, leaveOpen: true);
        writer.Write(string.Join(separator, columns.Select(static column => Escape(column.Name))) + '\n');
        foreach (IReadOnlyList<Column> batch in batches)
        {
            for (int row = 0; row < batch[0].Length; row++)
            {
                bool isEmpty = true;
                for (int at = 0; at < batch.Count; at++)
                {
                    if (at > 0) writer.Write(separator);
                    if (batch[at].Format(row) is not { } text) continue;
                    writer.Write(text == "-Infinity" && batch[at].Kind == ColumnKind.Number ? text : Escape(text));
                    isEmpty = false;
                }

                // Readers skip a row without any text.
                writer.Write(isEmpty ? "NA\n" : "\n");
            }
        }
    }

    private static string Escape(string text)
    {
        if (CellText.LooksLikeFormula(text)) text = '\'' + text;
        return text.AsSpan().ContainsAny(Special) || text is [' ', ..] or [.., ' '] || CellText.IsMissing(text)
            ? $"\"{text.Replace("\"", "\"\"")}\""
            : text;
    }
}

/// <summary>Writes one JSON object per row. JSON has no infinities, so they are written as strings.</summary>
internal static class JsonLinesOutput
{
    public static void Write(Stream stream, IReadOnlyList<ColumnSpec> columns, IEnumerable<IReadOnlyList<Column>> batches)
    {
        var buffer = new System.Buffers.ArrayBufferWriter<byte>();
        using var json = new Utf8JsonWriter(buffer, new() { Encoder = JavaScriptEncoder.UnsafeRelaxedJsonEscaping });
        foreach (IReadOnlyList<Column> batch in batches)
        {
            for (int row = 0; row < batch[0].Length; row++)
            {
                json.WriteStartObject();
                for (int at = 0; at < batch.Count; at++)
                {
                    json.WritePropertyName(columns[at].Name);
                    WriteCell(json, batch[at], row);
                }

                json.WriteEndObject();
                json.Flush();
                json.Reset();
                stream.Write(buffer.WrittenSpan);
                stream.WriteByte((byte)'\n');
                buffer.ResetWrittenCount();
            }
        }
    }

    private static void WriteCell(Utf8JsonWriter json, Column column, int row)
    {
        if (column.IsMissing(row)) json.WriteNullValue();
        else if (column.Kind == ColumnKind.Number && double.IsFinite(column.Numbers[row])) json.WriteNumberValue(column.Numbers[row]);
        else if (column.Kind == ColumnKind.WholeNumber) json.WriteNumberValue(column.Integers[row]!.Value);
        else if (column.Kind == ColumnKind.Boolean) json.WriteBooleanValue(column.Numbers[row] != 0);
        else if (column.Kind == ColumnKind.Vector && !column.Vectors[row]!.Any(double.IsInfinity))
        {
            json.WriteRawValue(column.Format(row)!.Replace("NaN", "null"), skipInputValidation: true);
        }
        else json.WriteStringValue(column.Format(row));
    }
}
