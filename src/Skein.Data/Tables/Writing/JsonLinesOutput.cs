using System.Text.Encodings.Web;
using System.Text.Json;

namespace Skein.Data.Tables.Writing;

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
                    WriteCell(json, columns[at], batch[at], row);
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

    private static void WriteCell(Utf8JsonWriter json, ColumnSpec spec, Column column, int row)
    {
        if (column.IsMissing(row) && !spec.KeepsEmptyTexts) json.WriteNullValue();
        else if (spec.HoldsSeconds) json.WriteStringValue(spec.Format(column, row));
        else if (spec.Stored is { } stored) StoredCells.WriteJson(json, stored, column.Texts[row]!);
        else if (column.Kind == ColumnKind.Number && double.IsFinite(column.Numbers[row])) json.WriteNumberValue(column.Numbers[row]);
        else if (column.Kind == ColumnKind.WholeNumber) json.WriteNumberValue(column.Integers[row]!.Value);
        else if (column.Kind == ColumnKind.Boolean) json.WriteBooleanValue(column.Numbers[row] != 0);
        else if (column.Kind == ColumnKind.Vector && !column.Vectors[row]!.Any(double.IsInfinity))
        {
            json.WriteRawValue(column.Format(row)!.Replace("NaN", "null"), skipInputValidation: true);
        }
        else json.WriteStringValue(spec.Format(column, row));
    }
}
