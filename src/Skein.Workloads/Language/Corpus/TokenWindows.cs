using Skein.Workloads.Language.Splitting;

namespace Skein.Workloads.Language.Corpus;

/// <summary>
/// Plain text as windows of a context and one further token. Neighbors share that token, so every token but the first is
/// predicted once. The windows follow from their positions, and need no index.
/// </summary>
/// <param name="Text">The tokens.</param>
/// <param name="Context">The context length.</param>
/// <param name="KeepsRest">Whether the tokens after the last full window make a shorter one.</param>
internal sealed record TokenWindows(TextSelection Text, int Context, bool KeepsRest)
{
    public long Count => Math.Max(0, Text.Length - 1 + (KeepsRest ? Context - 1 : 0)) / Context;

    /// <summary>Returns the windows to score, which have about <paramref name="maxTokens"/>; all if that is null.</summary>
    public EvenSample Sample(int? maxTokens) => EvenSample.OfTokens(Count, Count * Context, maxTokens);

    /// <summary>Places all windows of a held-out split; returns null if it has none. Collective.</summary>
    public CorpusSplit? PlaceAll(bool isLarge, CorpusOptions options) => Count == 0 ? null : Place(Sample(null), isLarge, options);

    /// <summary>Moves the tokens of one or more windows to the ranks that hold them. Collective.</summary>
    /// <param name="scored">The windows of a test split; null for all windows of a training split.</param>
    /// <param name="isLarge">Whether the corpus is large.</param>
    /// <param name="options">Has the ranks.</param>
    public CorpusSplit Place(EvenSample? scored, bool isLarge, CorpusOptions options)
    {
        EvenSample chosen = scored ?? new(CorpusSplit.CheckCount(Count), Count);
        int count = CorpusSplit.CheckCount(chosen.Count);
        RowPartition? division = options.Divide(count, isLarge, isTest: scored is not null);
        (int first, int held) = CorpusSplit.FindHeld(count, division, options.Group.Rank);
        Text.Hold(Find(first).Start, Find(first + held - 1).End);
        return new(Text, count, division, sample => [Find(sample)])
        {
            IsLarge = isLarge,
            Sequences = count,
            Tokens = ((count - 1L) * (Context + 1)) + Find(count - 1).Length,
            Longest = Find(0).Length,
            Checksum = Text.ComputeChecksum(Context),
        };

        TokenRange Find(long sample)
        {
            long start = chosen.FindItem(sample) * Context;
            return new(start, (int)Math.Min(Context + 1, Text.Length - start));
        }
    }
}
