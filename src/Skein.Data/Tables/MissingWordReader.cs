namespace Skein.Data.Tables;

/// <summary>Decides for one text column which words such as NA are values, in the formats that cannot tell: CSV and Excel.</summary>
/// <remarks>
/// Such a word is a value if it was one in the model's training data, if a federation's schema lists it, or if it names a time series in
/// <c>--group-column</c> (except with <c>--skip-bad-rows</c>). <c>--missing NA</c> overrides these cases. A quoted word is a value in a
/// column of text.
/// </remarks>
/// <param name="spec">The request for the column.</param>
/// <param name="trained">The column in a model's training data, or null.</param>
/// <param name="notify">Receives a note for each such word, in every batch that has it.</param>
internal sealed class MissingWordReader(ColumnSpec spec, ColumnReading? trained, Action<Notice> notify)
{
    /// <summary>Returns the note for a word that is read as missing, but may be a value.</summary>
    public static Notice NoteMissing(string column, string word) => new(NoticeCode.AmbiguousValues,
        $"column '{column}' has {CellText.Quote(word)}, which is read as missing; if it is a value, pass --missing \"\"");

    /// <summary>Returns a converted column, in which the words that are values are no longer missing.</summary>
    public Column Restore(Column column, Cells cells)
    {
        bool mayKnowWords = trained is { Words.Count: > 0 } or { LearnedWords: not null };
        if (cells.Written is null || !(mayKnowWords || spec.IsKey)) return column;
        string?[]? restored = null;
        Dictionary<string, bool> isValue = [];
        for (int row = 0; row < column.Length; row++)
        {
            if (column.Texts[row] is not null || cells.MissingWordAt(row) is not { } word) continue;
            if (!isValue.ContainsKey(word)) isValue[word] = Decide(word, column);
            if (isValue[word]) (restored ??= column.Texts.ToArray())[row] = word;
        }

        return restored is null ? column : Column.FromTexts(column.Name, restored);
    }

    private static bool HoldsNumbers(Column column) =>
        column.Texts.IndexOfAnyExcept((string?)null) is >= 0 and var first && NumberParser.IsNumber(column.Texts[first]);

    private bool Decide(string word, Column column)
    {
        bool isKnown = trained?.Knows(word) == true;
        bool isAmbiguous = CellText.IsAmbiguous(word);
        if (isKnown || (spec.KeepsMissingWords && isAmbiguous))
        {
            string reason = isKnown ? " that the model knows" : "";
            notify.Invoke(NoticeCode.AmbiguousValues,
                $"column '{spec.Name}' has {CellText.Quote(word)}, which is read as a value{reason}; if it means missing, pass "
                + $"--missing {ShellWord.Quote(word)}");
            return true;
        }

        if (spec.IsKey && isAmbiguous && !HoldsNumbers(column)) notify(NoteMissing(spec.Name, word));
        return false;
    }
}
