namespace Skein.Preprocessing.Csv;

/// <summary>Finds the records of several lines that may be separate rows between two stray quotes.</summary>
internal static class MergedRows
{
    /// <summary>Returns the line of the first such record in a reader's block, or null.</summary>
    public static long? FindLine(CsvReader reader, CsvTable table)
    {
        foreach (int record in reader.MultilineRecords)
        {
            // However many lines it has, a record of the wrong width is skipped as one bad row.
            if (table.IsData(reader, record) && table.FindProblem(reader, record) is not null) return reader.LineOf(record);
            int fields = reader.WidthOf(record).Fields;
            for (int field = 0; field < fields; field++)
            {
                if (HoldsRows(reader[record, field], reader.Separator, field, fields - 1 - field)) return reader.LineOf(record);
            }
        }

        return null;
    }

    // The cell's first line would complete its row, its last line would start one, and most lines between them would be whole rows.
    private static bool HoldsRows(ReadOnlySpan<char> cell, char separator, int fieldsBefore, int fieldsAfter)
    {
        int firstBreak = cell.IndexOfAny('\r', '\n');
        if (firstBreak < 0 || cell[..firstBreak].Count(separator) != fieldsAfter) return false;
        int lastBreak = cell.LastIndexOfAny('\r', '\n');
        if (cell[lastBreak..].Count(separator) != fieldsBefore) return false;
        int balance = 0;
        foreach (ReadOnlySpan<char> line in cell[firstBreak..lastBreak].EnumerateLines())
        {
            if (!line.IsEmpty) balance += line.Count(separator) == fieldsBefore + fieldsAfter ? 1 : -1;
        }

        return balance >= 0;
    }
}
