namespace Skein.Preprocessing.Csv;

/// <summary>Counts how well the quotes at the start of a file fit one <see cref="QuoteStyle"/>.</summary>
internal sealed class QuoteEvidence
{
    private const int WidthLines = 200, LongField = 1 << 20;

    private int wellFormed;

    // The well-formed fields whose lines would have another width without quoting.
    private int needed;

    // The quotes inside unquoted fields, which a writer that quotes does not produce.
    private int bare;

    // The fields that do not end with their closing quote.
    private int malformed;

    // The fields that reach from one complete row into another.
    private int merging;

    /// <summary>The number of fields that start with a quote.</summary>
    public int Openings => wellFormed + malformed + merging;

    /// <summary>The number of quotes that the style's writer would not have produced.</summary>
    public int Faults => bare + malformed;

    /// <summary>Whether the quotes are more likely ordinary text.</summary>
    public bool SuggestsNoQuoting => Faults + merging > wellFormed && !NeedsQuoting;

    /// <summary>Whether more rows would break without quoting than with it.</summary>
    public bool NeedsQuoting => needed > malformed + merging;

    /// <summary>Reads whole lines in a style. Unless they end the file, their last field may close later.</summary>
    public static QuoteEvidence Count(ReadOnlySpan<byte> text, bool endsFile, char separator, QuoteStyle style)
    {
        var evidence = new QuoteEvidence();
        int usual = FindUsualSeparators(text, (byte)separator);
        (int End, bool IsRow) line = (0, false);
        for (int at = 0; text[at..].IndexOf((byte)style.Quote) is >= 0 and var gap; at++)
        {
            at += gap;
            if (!QuoteStyle.StartsField(text, at, separator))
            {
                evidence.bare++;
                continue;
            }

            int close = style.FindClose(text, at, separator, null, out bool endsField);
            if (close < 0 && !endsFile && text.Length - at < LongField) break;
            if (!endsField)
            {
                evidence.malformed++;
                continue;
            }

            ReadOnlySpan<byte> field = text[at..close];
            bool spansLines = field.ContainsAny("\r\n"u8);
            int separators = field.Count((byte)separator);
            bool isNeeded = (spansLines || separators > 0) && !(IsInRow(text, at) && IsInRow(text, close));
            if (isNeeded) evidence.needed++;
            if (spansLines && !isNeeded && separators >= Math.Max(1, usual)) evidence.merging++;
            else evidence.wellFormed++;
            at = close;
        }

        return evidence;

        // The positions ascend, so each line is measured once.
        bool IsInRow(ReadOnlySpan<byte> lines, int position)
        {
            if (position < line.End) return line.IsRow;
            int start = lines[..position].LastIndexOfAny("\r\n"u8) + 1;
            int length = lines[start..].IndexOfAny("\r\n"u8);
            int end = length < 0 ? lines.Length : start + length;
            line = (end, lines[start..end].Count((byte)separator) == usual);
            return line.IsRow;
        }
    }

    private static int FindUsualSeparators(ReadOnlySpan<byte> text, byte separator)
    {
        List<int> counts = [];
        foreach (Range line in text.SplitAny("\r\n"u8))
        {
            if (!text[line].IsEmpty) counts.Add(text[line].Count(separator));
            if (counts.Count == WidthLines) break;
        }

        return counts.CountBy(static count => count).DefaultIfEmpty().MaxBy(static pair => pair.Value).Key;
    }
}
