namespace Skein.Data.Tables.Shares;

/// <summary>Consecutive rows of a file, by their numbers: lines in a text file, and otherwise rows from 1.</summary>
/// <param name="Position">The <see cref="TablePart.Position"/> at which reading starts.</param>
/// <param name="Line">The number at that position.</param>
/// <param name="First">The first number.</param>
/// <param name="End">The number after the last.</param>
/// <param name="IsPart">Whether the rows end with the part at the position.</param>
internal sealed record RowRange(long Position, long Line, long First, long End = long.MaxValue, bool IsPart = false)
{
    public static RowRange All { get; } = new(0, 1, 1);

    public static RowRange Of(TablePart part) => new(part.Position, part.Line, part.Line, IsPart: true);

    /// <summary>Returns the rows after the cut of a survey that began with this range.</summary>
    public RowRange After(FileSurvey survey) =>
        new(survey.Position, Line + survey.Lines, Math.Max(First, (Line + survey.Cut) ?? long.MaxValue));

    /// <summary>Returns the indices of the rows in this range, among consecutive ones that start with a number.</summary>
    public (int Start, int End) Within(long number, int count) =>
        ((int)Math.Clamp(First - number, 0, count), (int)Math.Clamp(End - number, 0, count));
}

/// <summary>What a rank finds between its two cuts through a file, without knowing the rows before them.</summary>
/// <param name="Cut">The lines or rows from the start of the first cut's part to the second cut; null for the end of the file.</param>
/// <param name="Position">The position of the second cut's part.</param>
/// <param name="Lines">The lines or rows from the start of the first cut's part to that position.</param>
/// <param name="Guess">The position that was assumed for the first cut's part; null if nothing depends on a guess.</param>
internal sealed record FileSurvey(long? Cut, long Position = 0, long Lines = 0, long? Guess = null)
{
    /// <summary>In JSON, the keys of each row that had a new one.</summary>
    public IReadOnlyList<List<string>> Keys { get; init; } = [];

    /// <summary>In JSON, the keys with a value that is not a string.</summary>
    public IReadOnlyList<string> Unquoted { get; init; } = [];

    /// <summary>Surveys text by its quotes and line breaks, and calls <paramref name="visit"/> for the blocks before the cut's.</summary>
    public static FileSurvey OfText(TextBlocks blocks, char? separator, ByteRange bytes, RowRange? start, Action? visit = null)
    {
        if (start is null) blocks.SeekBefore(bytes.From);
        else blocks.Seek(start.Position, start.Line);
        bool hasBlock;
        while ((hasBlock = blocks.MoveNext(separator)) && start is null && blocks.LineAt(bytes.From) is null) continue;
        (long guess, long first) = (blocks.Offset, blocks.Line);
        for (; hasBlock; hasBlock = blocks.MoveNext(separator))
        {
            if (!bytes.IsLast && blocks.LineAt(bytes.To) is { } cut) return new(cut - first, blocks.Offset, blocks.Line - first, guess);
            visit?.Invoke();
        }

        return new(null, blocks.Offset, blocks.Line - first, guess);
    }
}

/// <summary>A rank's bytes of a file of <paramref name="Length"/> bytes. Binary formats take that proportion of their rows.</summary>
internal sealed record ByteRange(int File, long From, long To, long Length)
{
    public bool IsLast => To == Length;

    public bool IsWhole => From == 0 && IsLast;

    /// <summary>Whether these bytes include the file's middle, whose rank reads a file that cannot be divided.</summary>
    public bool HasMiddle => Scale(2) is (0, > 0);

    /// <summary>Returns the same proportion of a number of items.</summary>
    public (long From, long To) Scale(long count) => ((long)((Int128)count * From / Length), (long)((Int128)count * To / Length));
}
