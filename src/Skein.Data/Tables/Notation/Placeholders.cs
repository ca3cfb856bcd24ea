using Skein.Data.Tables.Inference;

namespace Skein.Data.Tables.Notation;

/// <summary>Recognizes a word that may fill the gaps among numbers, such as <c>mq</c>, and advises on it.</summary>
internal static class Placeholders
{
    public const int LongestWord = 24;

    // Fewer numbers beside a frequent word may be grades or codes.
    private const int FewestValues = 10;

    /// <summary>Returns whether a cell could be a placeholder. <c>--missing</c> cannot name one with a comma.</summary>
    public static bool MayBe(ReadOnlySpan<char> cell) =>
        cell.Length is > 0 and <= LongestWord && !cell.ContainsAnyInRange('0', '9') && !cell.Contains(',');

    /// <summary>Returns the remedy for a message.</summary>
    public static string Advise(ReadOnlySpan<char> word, TableOptions options) => options.Missing.Count == 0
        ? $"pass --missing {ShellWord.Quote(word.ToString())} if it marks a gap"
        : "add it to --missing if it marks a gap";

    /// <summary>Returns the note for the words that inference has taken for a column's gaps.</summary>
    public static Notice NoteGaps(string column, IReadOnlyList<string> words) => new(NoticeCode.ColumnType,
        $"column '{column}' is read with {NameLookup.List(words)} as missing; if it holds codes, pass --column "
        + ShellWord.Quote($"{column}:category"));

    /// <summary>Returns the note for a placeholder that costs rows. It is the same for all columns.</summary>
    public static Notice NoteSkipped(ReadOnlySpan<char> word, TableOptions options) =>
        new(NoticeCode.AmbiguousValues, $"rows are skipped because they have {CellText.Quote(word)}; {Advise(word, options)}");

    /// <summary>Returns one note for each word that alone keeps columns from being numbers or dates.</summary>
    /// <param name="texts">The columns that were inferred as some type of text.</param>
    /// <param name="options">The table's options.</param>
    public static IEnumerable<Notice> Describe(IEnumerable<ColumnStatistics> texts, TableOptions options)
    {
        foreach (IGrouping<string?, ColumnStatistics> same in texts.GroupBy(static column => column.SoleWord))
        {
            if (same.Key is not { } word || same.FirstOrDefault(HasManyNumbers) is not { } example) continue;
            string[] names = [.. same.Select(static column => column.Name)];
            yield return new(NoticeCode.ColumnType,
                $"one word keeps {ColumnNotices.Name(names)} from being read as {(example.Dates > 0 ? "dates" : "numbers")}: "
                + $"{example.FirstOther?.Description}; {Advise(word, options)}");
        }
    }

    /// <summary>Returns whether a word occurs twice in a batch's columns that are not read as text.</summary>
    public static bool Recurs(ReadOnlySpan<char> word, RawBatch batch, ColumnSpec[] specs)
    {
        int count = 0;
        foreach (Cells cells in batch.Columns.Where((one, at) => one.Text is not null && specs[at].Kind != ColumnKind.Text))
        {
            for (int row = 0; row < batch.Count; row++)
            {
                if (cells.TextOf(row).SequenceEqual(word) && ++count > 1) return true;
            }
        }

        return false;
    }

    private static bool HasManyNumbers(ColumnStatistics column) =>
        !column.HasCodes && ((column.Numbers + column.Dates) * 2 >= column.Known || column.Distinct > FewestValues);
}
