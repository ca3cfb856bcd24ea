using System.Runtime.InteropServices;
using Skein.Core.Numerics;

namespace Skein.Workloads.Language.Corpus;

/// <summary>The training or the held-out samples of a corpus. Nothing but the division depends on the ranks.</summary>
/// <remarks>
/// If the strategy divides data, each worker holds only its range of a large corpus, whose files may be sorted by language or topic. With
/// other strategies, or a sharded or cross-validated BERT, every host stores all tokens. The batches of a large corpus are not grouped by
/// length, so <c>--packing</c> saves padding.
/// </remarks>
/// <param name="Corpus">The tokens.</param>
/// <param name="Count">The number of samples on all ranks.</param>
/// <param name="Division">The samples of each rank; null if every rank holds all.</param>
/// <param name="RangesOf">Returns the sequences of a sample that this rank holds: one, unless the sample is a packed row.</param>
internal sealed record CorpusSplit(TokenSource Corpus, int Count, RowPartition? Division, Func<long, TokenRange[]> RangesOf)
{
    /// <summary>Whether the corpus is so large that ranks may divide it, which changes the order of an epoch.</summary>
    public required bool IsLarge { get; init; }

    /// <summary>The number of sequences in all samples.</summary>
    public required long Sequences { get; init; }

    /// <summary>The sum of their lengths.</summary>
    public required long Tokens { get; init; }

    /// <summary>The length of the longest.</summary>
    public required int Longest { get; init; }

    public required uint Checksum { get; init; }

    /// <summary>Returns the samples that a rank holds. One that owns none has another rank's, for dummy passes.</summary>
    public static (int First, int Count) FindHeld(int count, RowPartition? division, int rank) =>
        division?.RangeOf(rank) is var (first, owned) ? (first, Math.Max(1, owned)) : (0, count);

    /// <exception cref="InvalidDataException">A dataset cannot index so many samples.</exception>
    public static int CheckCount(long samples) => samples <= int.MaxValue
        ? (int)samples
        : throw new InvalidDataException(
            $"the corpus has {samples:N0} samples, and the limit is {int.MaxValue:N0}: raise --context, or train on a part of it");

    /// <summary>Returns the checksum of a sequence and its label. It lacks the standard's inversions, as in stored checkpoints.</summary>
    public static uint ComputeChecksum(ReadOnlySpan<int> tokens, int label, uint before = 0) =>
        ~Crc32C.Of(MemoryMarshal.AsBytes<int>([label]), Crc32C.Of(MemoryMarshal.AsBytes(tokens), ~before));

    /// <summary>Returns the checksum of the ranks' consecutive shares of some bytes. Collective.</summary>
    public static uint JoinChecksums(ReadingGroup group, uint own, long bytes) =>
        group.Concat((Sum: own, Bytes: bytes)).Aggregate(0u, static (sum, next) => Crc32C.Join(sum, next.Sum, next.Bytes));

    /// <summary>Returns a worker's memory for the index of some splits, which takes so many bytes for each sequence.</summary>
    public static MemoryNeed EstimateIndex(CorpusSplit[] splits, int sequenceBytes, MemoryUse use) => MemoryNeed.Perhaps(
        splits.Sum(split => (double)sequenceBytes * split.Sequences / (split.IsLarge ? use.RowShares : 1)));

    /// <summary>Returns this rank's part of work on at most so many evenly spaced samples. The parts are in rank order.</summary>
    public IEnumerable<long> ListShare(int max, ReadingGroup group)
    {
        (int first, int count) = (Division ?? RowPartition.Even(Count, group.Rank, group.Size)).RangeOf(group.Rank);
        var chosen = new EvenSample(Count, Math.Min(Count, max));
        return Enumerable.Range(first, count).Select(static sample => (long)sample).Where(chosen.Contains);
    }
}

/// <summary>Evenly spaced items among more.</summary>
/// <param name="Total">The number of all items.</param>
/// <param name="Count">The number of those that are chosen.</param>
internal sealed record EvenSample(long Total, long Count)
{
    /// <summary>Returns the held-out items to score: about so many tokens' worth, or all if there is no limit.</summary>
    public static EvenSample OfTokens(long items, long tokens, int? max) =>
        new(items, tokens > max ? Math.Max(1, (long)((double)items * max.Value / tokens)) : items);

    /// <summary>Returns the position of a chosen item among all.</summary>
    public long FindItem(long chosen) => chosen * Total / Count;

    public bool Contains(long item) => FindItem(((item * Count) + Total - 1) / Total) == item;

    /// <summary>Returns a note if some of the held-out <paramref name="items"/> are not scored.</summary>
    public Notice[] Describe(string items) => Count == Total ? [] :
    [
        new(NoticeCode.ScoreCaveat,
            $"the metrics come from an evenly spaced sample of {Count:N0} of the {Total:N0} held-out {items}; with --validation-split or "
            + "--test-data, all are scored"),
    ];
}

/// <summary>The samples of a <see cref="CorpusSplit"/> as tensors. It keeps no tokens in memory.</summary>
internal abstract class TokenDataset : Dataset<(Tensor Features, Tensor Labels)>
{
    protected TokenDataset(CorpusSplit split)
    {
        Split = split;
        Checksum = split.Checksum;
        IsLarge = split.IsLarge;
    }

    public override int Count => Split.Count;

    internal override RowPartition? RowPartition => Split.Division;

    public CorpusSplit Split { get; private set; }

    /// <summary>The number of values that a batch reads after the tokens of each sequence.</summary>
    public virtual int LabelValues => 0;

    /// <summary>Returns a dataset that collates the same samples from another store.</summary>
    public TokenDataset With(CorpusSplit split)
    {
        var copy = (TokenDataset)MemberwiseClone();
        copy.Split = split;
        return copy;
    }

    /// <summary>Returns the order of an epoch of a corpus that is not large; null for a uniform shuffle.</summary>
    protected abstract EpochOrder? ShuffleSmall(long seed, int epoch);

    internal override EpochOrder? Shuffle(long seed, int epoch)
    {
        if (!Split.IsLarge) return ShuffleSmall(seed, epoch);
        int sampleBytes = (int)(Split.Tokens / Count) * sizeof(int);
        return new StratifiedShuffle(Count, sampleBytes, seed, epoch).Read;
    }
}
