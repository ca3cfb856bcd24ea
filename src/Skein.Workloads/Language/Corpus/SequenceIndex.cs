using Skein.Core.Numerics;

namespace Skein.Workloads.Language.Corpus;

/// <summary>The place of a sequence in its corpus, and its <see cref="TokenRecord.Checksum"/>.</summary>
internal readonly record struct IndexedSequence(long Start, int Length, uint Checksum);

/// <summary>
/// The samples of one split of a corpus of sequences. Each rank starts with a consecutive share of any size, and ends with the samples that
/// it holds, at 16 bytes for each sequence.
/// </summary>
/// <param name="sequences">This rank's sequences.</param>
/// <param name="options">Has the ranks.</param>
internal sealed class SequenceIndex(IndexedSequence[] sequences, CorpusOptions options)
{
    // The sequences of a large corpus are packed in pools, which bounds the memory and lets the ranks divide the work.
    private const int PoolSequences = 4096;

    private ReadingGroup Group => options.Group;

    /// <summary>The number of sequences in each packed row; null if each is a sample.</summary>
    private int[]? RowSizes { get; init; }

    private int Count => RowSizes?.Length ?? sequences.Length;

    /// <summary>Returns the sequences that a sample of all ranks' sequences chooses. Collective.</summary>
    public SequenceIndex Keep(EvenSample chosen)
    {
        if (chosen.Count == chosen.Total) return this;
        long first = Group.Starts(Count)[Group.Rank];
        return new([.. sequences.Where((_, at) => chosen.Contains(first + at))], options);
    }

    /// <summary>Returns the index whose samples are rows of several sequences. Collective.</summary>
    public SequenceIndex Pack(bool isLarge, Func<IndexedSequence[], IEnumerable<IndexedSequence[]>> pack)
    {
        long[] starts = Group.Starts(Count);
        long total = starts[^1];
        int poolSize = isLarge ? PoolSequences : Math.Max(1, CorpusSplit.CheckCount(total));
        long pools = (total + poolSize - 1) / poolSize;
        IndexedSequence[] own = Send(sequences, rank => FindOverlap(starts[Group.Rank], StartOfPools(rank), StartOfPools(rank + 1)));
        IndexedSequence[][] rows = Group.Together(() => own.Chunk(poolSize).SelectMany(pack).ToArray());
        return new([.. rows.SelectMany(static row => row)], options) { RowSizes = Array.ConvertAll(rows, static row => row.Length) };

        long StartOfPools(int rank) => pools * rank / Group.Size * poolSize;
    }

    /// <summary>Moves the samples and their tokens to the ranks that hold them. Collective.</summary>
    public CorpusSplit Place(TokenCorpus corpus, bool isLarge, bool isTest)
    {
        long[] starts = Group.Starts(Count);
        int count = CorpusSplit.CheckCount(starts[^1]);
        RowPartition? division = options.Divide(count, isLarge, isTest);
        int[]? ownOffsets = AddUp(RowSizes);
        IndexedSequence[] held = Send(sequences, rank => FindSequences(FindRowsFor(rank), ownOffsets));
        int[]? offsets = RowSizes is null ? null : AddUp(Send(RowSizes, FindRowsFor));
        corpus.Hold(held.Select(static sequence => (sequence.Start, sequence.Start + sequence.Length)));

        int firstHeld = CorpusSplit.FindHeld(count, division, Group.Rank).First;
        long tokens = sequences.Sum(static sequence => (long)sequence.Length);
        long allTokens = Group.Total(tokens);
        long allSequences = Group.Total(sequences.Length);
        int longest = Group.Concat(sequences.Select(static sequence => sequence.Length).DefaultIfEmpty().Max()).Max();
        uint checksum = CorpusSplit.JoinChecksums(Group, ComputeChecksum(), (tokens + sequences.Length) * sizeof(int));
        return new(corpus, count, division, CreateLookup(held, offsets, firstHeld))
        {
            IsLarge = isLarge,
            Sequences = allSequences,
            Tokens = allTokens,
            Longest = longest,
            Checksum = checksum,
        };

        Range FindRowsFor(int rank)
        {
            (int first, int length) = CorpusSplit.FindHeld(count, division, rank);
            return FindOverlap(starts[Group.Rank], first, first + length);
        }
    }

    // Static, so that the result does not keep this rank's first share alive.
    private static Func<long, TokenRange[]> CreateLookup(IndexedSequence[] held, int[]? offsets, int firstHeld) => sample =>
    {
        int row = (int)sample - firstHeld;
        return Array.ConvertAll(held[FindSequences(row..(row + 1), offsets)], static one => new TokenRange(one.Start, one.Length));
    };

    private static Range FindSequences(Range rows, int[]? offsets) => offsets is null ? rows : offsets[rows.Start]..offsets[rows.End];

    private static int[]? AddUp(int[]? sizes)
    {
        if (sizes is null) return null;
        var offsets = new int[sizes.Length + 1];
        for (int row = 0; row < sizes.Length; row++) offsets[row + 1] = offsets[row] + sizes[row];
        return offsets;
    }

    /// <summary>Returns those of this rank's samples, which start at <paramref name="first"/>, that lie within a range of all.</summary>
    private Range FindOverlap(long first, long start, long end) =>
        (int)Math.Clamp(start - first, 0, Count)..(int)Math.Clamp(end - first, 0, Count);

    private T[] Send<T>(T[] own, Func<int, Range> findPart)
        where T : unmanaged
    {
        Range all = 0..own.Length;
        T[][] parts = [.. Enumerable.Range(0, Group.Size).Select(findPart).Select(part => part.Equals(all) ? own : own[part])];
        return Group.Size == 1 ? parts[0] : [.. Group.Exchange(parts).SelectMany(static part => part)];
    }

    private uint ComputeChecksum() =>
        sequences.Aggregate(0u, static (sum, next) => Crc32C.Join(sum, next.Checksum, (next.Length + 1L) * sizeof(int)));
}
