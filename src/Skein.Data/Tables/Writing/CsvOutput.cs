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
                    if (columns[at].Format(batch[at], row) is not { } text) continue;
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
        return text.AsSpan().ContainsAny(Special) || text is [' ' or '\u00A0', ..] or [.., ' ' or '\u00A0'] || CellText.IsMissing(text)
            ? $"\"{text.Replace("\"", "\"\"")}\""
            : text;
    }
}
