namespace Skein.Data.Tables.Inference;

/// <summary>Records which words such as NA a column has, as values or as missing cells.</summary>
/// <remarks>
/// A bare word is missing without a note if its column quotes its text in the first 200 rows, as R does. In prediction, such words are
/// missing in every format, unless the model knows them.
/// </remarks>
internal sealed class MissingWordStatistics : IMergeable
{
    private const int LongestCode = 4;

    private readonly SortedSet<string> values = new(StringComparer.Ordinal), missing = new(StringComparer.Ordinal);

    /// <summary>The words that are values; null if there are none.</summary>
    public string[]? Values => values.Count > 0 ? [.. values] : null;

    /// <summary>Returns the notes for the category columns that may have lost a value.</summary>
    public static IEnumerable<Notice> Describe(ColumnStatistics[] statistics, ColumnProfile[] columns, TableReading? trained)
    {
        // A word that also stands among numbers is the file's mark for missing cells. Among short codes, NA may be a region all the same.
        HashSet<string> marks =
            [.. statistics.Where((_, at) => columns[at].Type == ColumnType.Number).SelectMany(static one => one.MissingWords.missing)];
        return
            from pair in statistics.Zip(columns)
            let column = pair.Second
            where column.Type == ColumnType.Category && column.Min is null
            from word in pair.First.MissingWords.missing
            where CellText.IsAmbiguous(word) && trained?.Find(column.Name)?.Knows(word) != true
            where !marks.Contains(word) || (word == "NA" && column.MaxLength <= LongestCode)
            select MissingWordReader.NoteMissing(column.Name, word);
    }

    public void AddValue(ReadOnlySpan<char> text)
    {
        if (CellText.IsMissing(text)) values.Add(text.ToString());
    }

    public void AddMissing(PackedCells cells) => missing.UnionWith(cells.ListMissingWords());

    public void Write(BinaryWriter writer)
    {
        writer.Write(string.Join(' ', values));
        writer.Write(string.Join(' ', missing));
    }

    public void Merge(BinaryReader other)
    {
        values.UnionWith(other.ReadString().Split(' ', StringSplitOptions.RemoveEmptyEntries));
        missing.UnionWith(other.ReadString().Split(' ', StringSplitOptions.RemoveEmptyEntries));
    }
}
