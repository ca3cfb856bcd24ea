namespace Skein.Preprocessing.Csv;

/// <summary>The values that a user declares as missing. Numbers and dates match by value, so -999 matches -999.0. Thread-safe.</summary>
internal sealed class MissingValues
{
    private readonly string[] texts;
    private readonly double[] numbers, dates;
    private readonly bool[] isSeen;
    private readonly bool hasNumbers, hasDates, keepsPadding;

    private MissingValues(string[] texts, bool keepsPadding)
    {
        this.keepsPadding = keepsPadding;
        (this.texts, isSeen) = (texts, new bool[texts.Length]);
        numbers = Array.ConvertAll(texts, static text => NumberOf(text));
        dates = Array.ConvertAll(texts, static text => DateOf(text));
        (hasNumbers, hasDates) = (!numbers.All(double.IsNaN), !dates.All(double.IsNaN));
    }

    /// <summary>The declared values that no cell has matched so far.</summary>
    public IEnumerable<string> Unseen => texts.Where((text, at) => !isSeen[at] && !CellText.IsMissing(text));

    /// <summary>Returns null if there is no value to look for.</summary>
    public static MissingValues? Of(IEnumerable<string>? values, bool keepsPadding = false) =>
        values?.Where(static text => !string.IsNullOrEmpty(text)).Distinct().ToArray() is [_, ..] texts ? new(texts, keepsPadding) : null;

    public bool Contains(ReadOnlySpan<char> cell)
    {
        ReadOnlySpan<char> bare = keepsPadding ? cell : CellText.Unpad(cell);
        for (int at = 0; at < texts.Length; at++)
        {
            if (cell.SequenceEqual(texts[at]) || bare.SequenceEqual(texts[at])) return isSeen[at] = true;
        }

        return (hasNumbers && ContainsNumber(NumberOf(cell))) || (hasDates && ContainsDate(DateOf(cell)));
    }

    public bool ContainsNumber(double value)
    {
        for (int at = 0; at < numbers.Length; at++)
        {
            // A file of float32 values holds only the nearest one. Large integers, such as identifiers, must match exactly.
            bool isRounded = value == (float)numbers[at] && Math.Abs(value) is not (> 1e7 and < 1e19);
            if (value == numbers[at] || isRounded) return isSeen[at] = true;
        }

        return false;
    }

    public bool ContainsDate(double seconds) =>
        !double.IsNaN(seconds) && Array.IndexOf(dates, seconds) is >= 0 and var at && (isSeen[at] = true);

    // A code such as 007 is not the number 7, and 1,000 may be a thousand.
    private static double NumberOf(ReadOnlySpan<char> text)
    {
        if (text is ['0', >= '0' and <= '9', ..]) return double.NaN;
        if (double.TryParse(text, NumberStyles.Float, CultureInfo.InvariantCulture, out double value)) return value;
        return text is not [.., ',', _, _, _] && NumberParser.TryParsePlain(text, ',', out value) ? value : double.NaN;
    }

    private static double DateOf(ReadOnlySpan<char> text)
    {
        (double day, double month) = DateText.Parse(text);
        return double.IsNaN(day) ? month : day;
    }
}
