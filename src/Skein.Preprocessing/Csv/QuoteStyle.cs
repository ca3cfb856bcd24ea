namespace Skein.Preprocessing.Csv;

/// <summary>One way to quote the fields of a text table.</summary>
/// <param name="Quote">The character around a field, or <see cref="NoQuote"/>.</param>
/// <param name="Escape">
/// The character before a quote inside a quoted field. A doubled quote is always accepted. Null also accepts a backslash, but only where
/// the field would otherwise be malformed.
/// </param>
internal readonly record struct QuoteStyle(char Quote, char? Escape = null)
{
    public const char NoQuote = '\0';

    public static QuoteStyle Default => new('"');

    /// <summary>Whether quotes are escaped by another character, which then escapes itself too.</summary>
    public bool HasEscape => Escape is { } escape && escape != Quote;

    /// <summary>Returns whether only spaces precede a position in its field.</summary>
    public static bool StartsField(ReadOnlySpan<byte> text, int position, char separator)
    {
        int before = position - 1;
        while (separator != ' ' && before >= 0 && text[before] == ' ') before--;
        return before < 0 || text[before] == separator || text[before] is 10 or 13;
    }

    /// <summary>Returns the position of the first unescaped quote after an opening one, or -1.</summary>
    /// <param name="text">Whole lines.</param>
    /// <param name="open">The position of the opening quote.</param>
    /// <param name="separator">The field separator.</param>
    /// <param name="masks">Receives the replacements that hide escaped quotes from Sep; may be null.</param>
    /// <param name="endsField">Whether that quote is at the end of a field, as a closing one must be.</param>
    public int FindClose(ReadOnlySpan<byte> text, int open, char separator, List<(int At, char Mask)>? masks, out bool endsField)
    {
        byte quote = (byte)Quote;
        byte escape = HasEscape ? (byte)Escape!.Value : (byte)'\\';
        bool usesBackslash = false;
        for (int at = open + 1; text[at..].IndexOf(quote) is >= 0 and var gap; at++)
        {
            at += gap;
            int next = at + 1;
            bool isDoubled = next < text.Length && text[next] == quote;
            while (separator != ' ' && next < text.Length && text[next] == ' ') next++;
            endsField = next == text.Length || text[next] == separator || text[next] is 10 or 13;
            bool followsEscape = text[at - 1] == escape;
            if (followsEscape && HasEscape && EndsWithOddRun(text[..at], escape))
            {
                masks?.Add((at, TextBlocks.LiteralQuote));
            }
            else if (followsEscape && Escape is null && (usesBackslash || !(endsField || isDoubled)))
            {
                // Masking the backslash as a quote makes the pair an ordinary doubled quote.
                usesBackslash = true;
                masks?.Add((at - 1, '"'));
            }
            else if (isDoubled) at++;
            else return at;
        }

        endsField = false;
        return -1;
    }

    private static bool EndsWithOddRun(ReadOnlySpan<byte> text, byte value) => (text.Length - text.TrimEnd(value).Length) % 2 == 1;
}
