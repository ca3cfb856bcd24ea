using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.Language.Splitting;

/// <summary>
/// Presents plain text to the audit. Two corpora need not cut the same text alike, so in short ones a scored passage counts as trained on
/// if most of it is lines that are. Long ones are compared by their recorded passages.
/// </summary>
internal static class TextOverlap
{
    /// <summary>Audits a split, and returns the scored text that training has not seen, if it has seen some. Collective.</summary>
    /// <param name="training">The corpus of the training files.</param>
    /// <param name="test">That of the test files, or the same one if a part of it is held out.</param>
    /// <param name="scored">The scored part of <paramref name="test"/>.</param>
    /// <param name="request">The options.</param>
    public static (SplitAudit Audit, TextSelection? Unseen) Audit(
        PlainText training, PlainText test, TextSelection scored, SplitRequest request)
    {
        TextSelection trained = training == test ? scored.Invert() : TextSelection.OfAll(training.Corpus);
        Passage[] passages;
        Passage[] copies;
        if (training.Whole is { } trainedText && test.Whole is { } testText)
        {
            passages = [.. Within(scored, testText.ListPassages())];
            HashSet<ulong> lines = [.. Within(trained, trainedText.ListLines()).Select(static line => line.Hash)];
            Passage[] covered = FindCovered(passages, [.. testText.ListLines().Where(line => lines.Contains(line.Hash))]);
            copies = [.. covered, .. FindEqual(Within(trained, trainedText.ListPassages()), passages)];
        }
        else
        {
            passages = test.Ranks.Concat(Within(scored, test.ReadShare()).ToArray());
            copies = training.Ranks.Concat(FindEqual(Within(trained, training.ReadShare()), passages));
            if (request.Rules.SharesHoldOut) NoteBlindSpot(training, test, request);
        }

        SampleKeys tested = Passage.CollectKeys(test.Name, passages);
        var audit = SplitAudit.Run(Passage.CollectKeys(training.Name, copies), tested, test: null, TextSides.ForPassages(request));
        TextSketch ofTrained = Sketch(training, trained);
        TextSketch ofScored = Sketch(test, scored);
        audit = audit with { Texts = (ofTrained, ofScored) };
        return (audit, audit.Seen is { } seen ? TextSelection.Of(test.Corpus, passages.Where((_, at) => !seen[at])) : null);
    }

    private static void NoteBlindSpot(PlainText training, PlainText test, SplitRequest request)
    {
        PlainText text = training.Whole is null ? training : test;
        bool isCut = text.HasCutDocuments();
        if (!isCut) return;
        request.Notices.Add(NoticeCode.ScoreCaveat,
            $"{text.Name} is too long to compare line by line, so only copies of whole files or rows are found; if text repeats within "
            + "them, the score is too good: store each document as a file or a row");
    }

    private static TextSketch Sketch(PlainText text, TextSelection side)
    {
        IEnumerable<Passage> parts = Within(side, text.Whole?.ListLines() ?? text.ReadShare());
        return TextSketch.Collect(parts.Select(static part => part.Hash), hasLines: text.Whole is not null, text.Ranks);
    }

    private static IEnumerable<Passage> Within(TextSelection side, IEnumerable<Passage> passages) =>
        passages.Where(passage => side.Contains(passage.Range));

    // Only one trained copy of each scored passage is kept, so the memory does not grow with the corpus.
    private static Passage[] FindEqual(IEnumerable<Passage> trained, Passage[] scored)
    {
        HashSet<ulong> wanted = [.. scored.Select(static passage => passage.Hash)];
        return [.. trained.Where(passage => wanted.Remove(passage.Hash))];
    }

    /// <summary>Returns the passages that lie mostly in some lines. Both are in ascending order.</summary>
    private static Passage[] FindCovered(Passage[] passages, Passage[] lines)
    {
        List<Passage> covered = [];
        int first = 0;
        foreach (Passage passage in passages)
        {
            TokenRange range = passage.Range;
            while (first < lines.Length && lines[first].Range.End <= range.Start) first++;
            long tokens = 0;
            for (int at = first; at < lines.Length && lines[at].Range.Start < range.End; at++)
            {
                tokens += Math.Min(range.End, lines[at].Range.End) - Math.Max(range.Start, lines[at].Range.Start);
            }

            if (2 * tokens > range.Length) covered.Add(passage);
        }

        return [.. covered];
    }
}
