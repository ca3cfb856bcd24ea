using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.Language.Splitting;

/// <summary>
/// Cuts a corpus that a rank holds whole into lines and passages. The cuts in a document depend on its own text, so its copies are cut
/// alike. It calls no other rank.
/// </summary>
/// <param name="corpus">The tokens.</param>
/// <param name="documents">The documents, in order.</param>
/// <param name="spelling">Hashes the tokens.</param>
internal sealed class ShortText(TokenCorpus corpus, TokenRange[] documents, TokenSpelling spelling)
{
    // A document that is one of so few, or so large a part, may be a language or a topic of its own, which training must not lose.
    private const int FewestDocuments = 25;
    private const int PassagesPerDocument = 20, ShortestPassage = 16;

    // Shorter lines repeat by chance, and more frequent ones are boilerplate, which new text has too.
    private const int FewestLetters = 20, MaxCopiesOfLine = 20;
    private const double NotableShare = 0.05;

    private int[] buffer = [];
    private Passage[]? listedLines;
    private Passage[]? listed;

    /// <summary>Returns the lines, and the runs of short lines, that are too long to repeat by chance.</summary>
    public Passage[] ListLines() => listedLines ??=
        [.. documents.SelectMany(CutLines).Where(static line => line.Letters >= FewestLetters).Select(static line => line.Passage)];

    /// <summary>Returns the passages: whole documents if there are many, and otherwise runs of lines.</summary>
    public Passage[] ListPassages()
    {
        if (listed is not null) return listed;
        HashSet<ulong> copiedLines = FindCopiedLines();
        listed = [.. documents.SelectMany(document => IsKeptWhole(document) ? [Describe(document)] : Cut(document, copiedLines))];
        return listed;
    }

    private bool IsKeptWhole(TokenRange document) =>
        documents.Length >= FewestDocuments && (long)document.Length * FewestDocuments <= corpus.Length;

    // One file may hold many documents, with nothing but a line break between them. A few repeated lines are no reason to cut it finely.
    private HashSet<ulong> FindCopiedLines()
    {
        IEnumerable<TokenRange> different = documents.Where(one => !IsKeptWhole(one)).DistinctBy(document => Describe(document).Hash);
        Passage[] lines = [.. different.SelectMany(CutLines).Where(static line => line.IsLong).Select(static line => line.Passage)];
        var copied = lines.CountBy(static line => line.Hash).Where(static copies => copies.Value is > 1 and <= MaxCopiesOfLine)
            .Select(static copies => copies.Key).ToHashSet();
        long tokens = lines.Where(line => copied.Contains(line.Hash)).Sum(static line => (long)line.Range.Length);
        return tokens >= NotableShare * corpus.Length ? copied : [];
    }

    private List<Passage> Cut(TokenRange document, HashSet<ulong> copiedLines)
    {
        List<Line> lines = CutLines(document);
        int letters = Math.Clamp(lines.Sum(static line => line.Letters) / PassagesPerDocument, ShortestPassage, PlainText.LongestPassage);
        List<Passage> passages = [];
        long start = document.Start;
        int pending = 0;
        foreach ((Passage line, int ofLine, _) in lines)
        {
            bool isCopy = copiedLines.Contains(line.Hash);
            bool isDivided = !isCopy && ofLine > 2 * letters;
            if (isCopy || isDivided) EndAt(line.Range.Start);
            while (isDivided && start < line.Range.End)
            {
                EndAt(start + spelling.Read(Load(start, line.Range.End), letters, stopsAtLineEnd: false).Tokens);
            }

            pending += ofLine;
            if (isCopy || pending >= letters) EndAt(line.Range.End);
        }

        EndAt(document.End);
        return passages;

        void EndAt(long end)
        {
            if (end > start) passages.Add(Describe(new(start, (int)(end - start))));
            start = end;
            pending = 0;
        }
    }

    private List<Line> CutLines(TokenRange document)
    {
        ReadOnlySpan<int> tokens = Load(document.Start, document.End);
        List<Line> lines = [];
        for (int start = 0; start < tokens.Length;)
        {
            (int length, bool isLong) = MeasureLine(tokens[start..]);
            Spelled line = spelling.Read(tokens.Slice(start, length), int.MaxValue, stopsAtLineEnd: false);
            lines.Add(new(new(new(document.Start + start, length), line.Hash), line.Letters, isLong));
            start += length;
        }

        return lines;
    }

    // A long line stands alone, whatever precedes it. Blank lines join the line before them.
    private (int Tokens, bool IsLong) MeasureLine(ReadOnlySpan<int> tokens)
    {
        int length = 0;
        int letters = 0;
        bool isLong = false;
        while (length < tokens.Length)
        {
            Spelled next = spelling.Read(tokens[length..], PlainText.LongestPassage, stopsAtLineEnd: true);
            if (letters > 0 && next.Letters > 0 && Math.Max(letters, next.Letters) >= FewestLetters) break;
            length += next.Tokens;
            letters += next.Letters;
            isLong |= next.Letters >= FewestLetters;
        }

        return (length, isLong);
    }

    private Passage Describe(TokenRange range) =>
        new(range, spelling.Read(Load(range.Start, range.End), int.MaxValue, stopsAtLineEnd: false).Hash);

    // The result is valid until the next call.
    private ReadOnlySpan<int> Load(long start, long end)
    {
        int length = (int)(end - start);
        if (buffer.Length < length) buffer = new int[length];
        corpus.Read(start, buffer.AsSpan(0, length));
        return buffer.AsSpan(0, length);
    }

    private readonly record struct Line(Passage Passage, int Letters, bool IsLong);
}
