using Skein.Workloads.Language;
using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// Sorts scored sequences by their source folders. A window that spans several counts for each with only its tokens scored, so the losses
/// of the sources add up to that of the whole.
/// </summary>
internal static class SourceSequences
{
    // Every rank holds this many tokens in memory. A default test split has fewer.
    private const int MaxTokens = 4 << 20;

    /// <summary>Returns the values of a sequence for each of its sources.</summary>
    public static IEnumerable<(int Source, int[] Values)> Separate(TokenSource corpus, TokenRange sequence)
    {
        int[] values = corpus.Read(sequence);
        int[] sources = [.. Enumerable.Range(0, values.Length).Select(at => corpus.FindSource(sequence.Start + at))];
        foreach (int source in sources.Skip(1).Distinct())
        {
            yield return (source, [.. values.Select((value, at) => sources[at] == source ? value : ~TokenSequence.DecodeToken(value))]);
        }
    }

    /// <summary>Gives every rank the test sequences of each source, and adds notes about any that are left out. Collective.</summary>
    public static ScoredSource[] Gather(SequenceDataset test, TextMeter meter, ReadingGroup group, List<Notice> notices)
    {
        CorpusSplit split = test.Split;
        string[] names = split.Corpus.SourceNames;
        if (names is []) return [];
        var chosen = EvenSample.OfTokens(split.Count, split.Tokens, MaxTokens);
        IEnumerable<TokenRange> share = split.ListShare((int)chosen.Count, group).SelectMany(split.RangesOf);
        ILookup<int, int[]> local = share.SelectMany(sequence => Separate(split.Corpus, sequence))
            .ToLookup(static part => part.Source, static part => part.Values);

        List<ScoredSource> scored = [];
        foreach ((int source, string name) in names.Index())
        {
            CorpusSplit gathered = Gather([.. local[source]], group);
            TextSize size = meter.Measure(gathered, group);
            if (size.Bytes > 0) scored.Add(new(name, size, test.With(gathered)));
        }

        notices.AddRange(DescribeGaps(chosen, [.. names.Except(scored.Select(static source => source.Name))]));
        return [.. scored];
    }

    private static CorpusSplit Gather(int[][] local, ReadingGroup group)
    {
        int[] lengths = group.Concat(Array.ConvertAll(local, static sequence => sequence.Length));
        int[] values = group.Concat(local.SelectMany(static sequence => sequence).ToArray());
        List<TokenRange> ranges = [];
        foreach (int length in lengths) ranges.Add(new(ranges.LastOrDefault().End, length));
        return new(new TokenArray(values), ranges.Count, Division: null, sample => [ranges[(int)sample]])
        {
            IsLarge = false,
            Sequences = ranges.Count,
            Tokens = values.Length,
            Longest = lengths.DefaultIfEmpty().Max(),
            Checksum = CorpusSplit.ComputeChecksum(values, ranges.Count),
        };
    }

    private static IEnumerable<Notice> DescribeGaps(EvenSample chosen, string[] unscored)
    {
        if (chosen.Count < chosen.Total)
        {
            yield return new(NoticeCode.ScoreCaveat,
                $"the scores by folder come from {chosen.Count:N0} of the {chosen.Total:N0} test samples; skein evaluate scores all");
        }

        if (unscored is []) yield break;
        yield return new(NoticeCode.HeldOutRows,
            $"the test split has no text of {Plural.Count(unscored.Length, "small folder")}, such as '{unscored[0]}'");
    }
}
