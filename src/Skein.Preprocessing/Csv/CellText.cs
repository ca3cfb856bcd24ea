namespace Skein.Preprocessing.Csv;

/// <summary>The spellings of missing values and booleans in text cells.</summary>
internal static class CellText
{
    private static readonly System.Buffers.SearchValues<char> Special = System.Buffers.SearchValues.Create(",;|\t\"\r\n");

    /// <summary>Whether a cell is missing in a column of any type. "None" and "-" are not: they are common categories.</summary>
    public static bool IsMissing(ReadOnlySpan<char> cell) => cell.IsEmpty || (cell[0] is 'N' or 'n' or '#' or '<' or '\\'
        && cell is "NA" or "N/A" or "n/a" or "NaN" or "nan" or "NULL" or "null" or "<NA>" or "\\N" or "#N/A" or "#DIV/0!" or "#VALUE!"
            or "#REF!" or "#NUM!" or "#NAME?" or "#NULL!");

    /// <summary>Whether a cell is missing in a column of numbers, booleans, dates or vectors.</summary>
    public static bool IsMissingNumber(ReadOnlySpan<char> cell)
    {
        cell = cell.Trim();
        Span<char> lower = stackalloc char[7];
        return IsMissing(cell) || (cell.ToLowerInvariant(lower) is > 0 and var length
            && lower[..length] is "na" or "n/a" or "n.a." or "nan" or "-nan" or "nat" or "null" or "none" or "nil" or "missing" or "?"
                or "-" or "--" or "." or "\u2013" or "\u2014");
    }

    /// <summary>Parses true/false and yes/no in any letter case.</summary>
    public static bool? ParseBoolean(ReadOnlySpan<char> cell)
    {
        Span<char> lower = stackalloc char[5];
        int length = Math.Max(0, cell.Trim().ToLowerInvariant(lower));
        return lower[..length] switch { "true" or "yes" => true, "false" or "no" => false, _ => null };
    }

    /// <summary>Whether a spreadsheet would run the text as a formula, once the apostrophes that prevent this are removed.</summary>
    public static bool LooksLikeFormula(ReadOnlySpan<char> cell) =>
        cell.TrimStart('\'') is ['=' or '+' or '-' or '@' or '\t' or '\r', _, ..] rest && !NumberParser.TryParsePlain(rest, '.', out _);

    /// <summary>Quotes a cell for a message, shortened and without control characters.</summary>
    public static string Quote(ReadOnlySpan<char> cell) =>
        $"'{string.Concat(cell[..Math.Min(cell.Length, 60)].ToArray().Select(static c => char.IsControl(c) ? ' ' : c))}"
        + (cell.Length > 60 ? "...'" : "'");

    /// <summary>Whether a spelling of a missing value may also be an ordinary one, such as the region NA, unlike <c>#DIV/0!</c>.</summary>
    internal static bool IsAmbiguous(ReadOnlySpan<char> cell) => cell is ['N' or 'n', ..] && IsMissing(cell);

    /// <summary>Removes the spaces that a CSV reader drops around a cell, such as the padding of a <c>CHAR(10)</c>.</summary>
    internal static ReadOnlySpan<char> Unpad(ReadOnlySpan<char> cell) => cell.Trim(" \u00A0");

    /// <summary>Does the same, and allocates only if there is padding.</summary>
    internal static string Unpad(string cell) => Unpad(cell.AsSpan()) is var bare && bare.Length < cell.Length ? bare.ToString() : cell;

    /// <summary>Removes the apostrophe that keeps a spreadsheet from running a cell as a formula.</summary>
    internal static ReadOnlySpan<char> Unescape(ReadOnlySpan<char> cell, bool keepsSingleQuotes = true) =>
        cell is ['\'', ..] && LooksLikeFormula(cell) && !(keepsSingleQuotes && IsInSingleQuotes(cell)) ? cell[1..] : cell;

    /// <summary>Whether a cell may be a value such as Weka's <c>'-1'</c>, instead of the escaped text <c>-1'</c>.</summary>
    internal static bool IsInSingleQuotes(ReadOnlySpan<char> cell) => cell is ['\'', .. var quoted, '\''] && !quoted.Contains('\'');

    /// <summary>Whether a text would be misread without double quotes around it.</summary>
    internal static bool NeedsQuotes(ReadOnlySpan<char> text) =>
        text.ContainsAny(Special) || text is [' ' or '\u00A0', ..] or [.., ' ' or '\u00A0'] || IsMissing(text);

    /// <summary>Restores a stored value such as <c>-1'</c>, whose opening quote was taken for an escape.</summary>
    internal static string Requote(string value) =>
        value is [.., '\''] && LooksLikeFormula(value) ? Unescape($"'{value}").ToString() : value;

    /// <summary>Converts a full-width character or the typographic minus sign to ASCII.</summary>
    public static char Narrow(char c) => c is >= '\uFF01' and <= '\uFF5E' ? (char)(c - 0xFEE0) : c == '\u2212' ? '-' : c;
}
