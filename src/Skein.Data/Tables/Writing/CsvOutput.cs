namespace Skein.Data.Tables.Writing;

/// <summary>Writes UTF-8 CSV that Skein reads back unchanged, and in which no text runs as a spreadsheet formula.</summary>
/// <remarks>
/// The text <c>-1'</c> is written as <c>"'-1'"</c>: between double quotes the apostrophe is an escape, unless the file also quotes plain
/// column names, as R does.
/// </remarks>
internal static class CsvOutput
{
    public static void Write(
        Stream stream, char separator, IReadOnlyList<ColumnSpec> columns, IEnumerable<IReadOnlyList<Column>> batches, EscapedCells? escaped)
    {
        using var writer = new StreamWriter(stream, bufferSize: 64 << 10, leaveOpen: true);
        WriteHeader(writer, separator, [.. columns.Select(static column => column.Name)]);
        foreach (IReadOnlyList<Column> batch in batches)
        {
            for (int row = 0; row < batch[0].Length; row++)
            {
                bool isEmpty = true;
                for (int at = 0; at < batch.Count; at++)
                {
                    if (at > 0) writer.Write(separator);
                    if (columns[at].Format(batch[at], row) is not { } text) continue;
                    bool isValue = columns[at].HoldsSeconds || (text == "-Infinity" && batch[at].Kind == ColumnKind.Number);
                    if (isValue) writer.Write(text);
                    else if (WriteCell(writer, text)) escaped?.Add(columns[at].Name, text);
                    isEmpty = false;
                }

                EndRow(writer, isEmpty);
            }
        }
    }

    public static void WriteHeader(TextWriter writer, char separator, string[] names)
    {
        for (int at = 0; at < names.Length; at++)
        {
            WriteCell(writer, names[at]);
            writer.Write(at + 1 < names.Length ? separator : '\n');
        }
    }

    /// <summary>Writes a cell, and returns whether it got an apostrophe.</summary>
    public static bool WriteCell(TextWriter writer, ReadOnlySpan<char> text)
    {
        bool needsQuotes = CellText.NeedsQuotes(text);
        bool isEscaped = CellText.LooksLikeFormula(text) && (needsQuotes || !CellText.IsInSingleQuotes(text));
        if (isEscaped) text = $"'{text}";
        // Double quotes tell the escaped text -1' from the value '-1'.
        needsQuotes |= isEscaped && CellText.IsInSingleQuotes(text);
        writer.Write(needsQuotes ? $"\"{text.ToString().Replace("\"", "\"\"")}\"" : text);
        return isEscaped;
    }

    // Readers skip a row without any text.
    public static void EndRow(TextWriter writer, bool isEmpty) => writer.Write(isEmpty ? "NA\n" : "\n");
}
