using System.Buffers;

namespace Skein.Preprocessing.Csv;

/// <summary>
/// Decides once for a file whether its fields are quoted, and how quotes are escaped. The evidence is the start of the file, so all ranks
/// agree. It is read only when a block depends on the answer, which no block of most files does. Thread-safe.
/// </summary>
/// <remarks>
/// In a file that is separated by tabs or <c>|</c>, all quotes are ordinary text if most of them do not enclose a whole field. If a file
/// cannot be parsed with doubled quotes, a backslash escapes a quote or a backslash, as in the files that Spark writes.
/// </remarks>
internal sealed class CsvDialect
{
    private const int ShortSample = 256 << 10, LongSample = 8 << 20, EnoughQuotes = 20;

    private readonly Func<Stream> open;
    private readonly char separator;
    private readonly QuoteStyle given;
    private readonly bool wasTrainedUnquoted;

    // Each is null if the settings leave no question.
    private readonly Lazy<bool>? isUnquoted, usesBackslash;

    /// <param name="open">Opens the file's text, in an encoding that extends ASCII.</param>
    /// <param name="separator">The field separator.</param>
    /// <param name="settings">Has the user's choices.</param>
    public CsvDialect(Func<Stream> open, char separator, CsvSettings settings)
    {
        this.open = open;
        this.separator = separator;
        given = new(settings.Quote ?? '"', settings.Escape);
        wasTrainedUnquoted = settings.Trained?.Unquoted == true;
        if (settings.SkipsDialectDetection || settings.Escape is not null) return;
        if (separator != '\\') usesBackslash = new(() => Decide(WeighBackslash));

        // Text is full of the other separators, so their writers quote.
        if (settings.Quote is null && separator is '\t' or '|') isUnquoted = new(() => Decide(WeighNoQuoting));
    }

    /// <summary>Answers a question from a sample, and gives the number of quotes on which the answer rests.</summary>
    private delegate (bool Answer, int Quotes) Weighing(ReadOnlySpan<byte> sample, bool endsFile);

    /// <summary>The dialect of the whole table, which a file without evidence follows; or null.</summary>
    public CsvDialect? Table { get; init; }

    /// <summary>Whether detection has found that quotes at the start of fields are ordinary text.</summary>
    public bool HasStrayQuotes { get; private set; }

    /// <summary>Returns a style that reads a block as the file's dialect does.</summary>
    public QuoteStyle ChooseStyle(ReadOnlySpan<byte> block)
    {
        if (given.Quote == QuoteStyle.NoQuote || !block.Contains((byte)given.Quote)) return given;
        return isUnquoted?.Value == true ? new(QuoteStyle.NoQuote) : ChooseEscape(block);
    }

    private QuoteStyle ChooseEscape(ReadOnlySpan<byte> text)
    {
        bool mayMatter = HasBackslashQuote(text) || text.IndexOf(@"\\"u8) >= 0;
        return mayMatter && usesBackslash?.Value == true ? given with { Escape = '\\' } : given;
    }

    private bool HasBackslashQuote(ReadOnlySpan<byte> text) => text.IndexOf([(byte)'\\', (byte)given.Quote]) >= 0;

    private (bool Answer, int Quotes) WeighNoQuoting(ReadOnlySpan<byte> sample, bool endsFile)
    {
        var evidence = QuoteEvidence.Count(sample, endsFile, separator, ChooseEscape(sample));
        // A few new rows may lack the stray quotes that gave the training data away.
        bool doublesQuotes = evidence.Faults == 0 && sample.IndexOf("\"\""u8) >= 0;
        bool provesQuoting = evidence.NeedsQuoting || doublesQuotes || sample.StartsWith("\""u8);
        bool answer = evidence.SuggestsNoQuoting || (wasTrainedUnquoted && !provesQuoting);
        bool isOpen = !answer && !provesQuoting && evidence.Openings is > 0 and < EnoughQuotes;
        if (isOpen) answer = Table?.isUnquoted?.Value == true;
        HasStrayQuotes = answer && evidence.Openings > 0;
        return (answer, evidence.Openings);
    }

    private (bool Answer, int Quotes) WeighBackslash(ReadOnlySpan<byte> sample, bool endsFile)
    {
        if (!HasBackslashQuote(sample)) return (FollowsBackslash(sample, endsFile), 0);
        int ofDoubling = QuoteEvidence.Count(sample, endsFile, separator, given with { Escape = given.Quote }).Faults;
        int ofBackslash = QuoteEvidence.Count(sample, endsFile, separator, given with { Escape = '\\' }).Faults;
        if (ofBackslash >= ofDoubling) return (false, ofBackslash - ofDoubling);

        // R escapes quotes but not backslashes, so its values may end with one.
        int ofDefault = QuoteEvidence.Count(sample, endsFile, separator, given).Faults;
        return (ofBackslash <= ofDefault, ofDoubling - ofBackslash);
    }

    private bool FollowsBackslash(ReadOnlySpan<byte> sample, bool endsFile) =>
        Table?.usesBackslash?.Value == true && QuoteEvidence.Count(sample, endsFile, separator, given with { Escape = '\\' }).Faults == 0;

    private bool Decide(Weighing weigh)
    {
        using Stream stream = open();
        byte[] buffer = ArrayPool<byte>.Shared.Rent(ShortSample);
        try
        {
            for (int size = ShortSample, filled = 0; ; size = LongSample)
            {
                CsvReader.Grow(ref buffer, size, filled);
                filled += stream.ReadAtLeast(buffer.AsSpan(filled..size), size - filled, throwOnEndOfStream: false);
                bool endsFile = filled < size;
                ReadOnlySpan<byte> sample = buffer.AsSpan(0, filled);
                if (!endsFile) sample = sample[..(sample.LastIndexOfAny("\r\n"u8) + 1)];
                (bool answer, int quotes) = weigh(sample, endsFile);
                if (endsFile || quotes >= EnoughQuotes || size == LongSample) return answer;
            }
        }
        finally
        {
            ArrayPool<byte>.Shared.Return(buffer);
        }
    }
}
