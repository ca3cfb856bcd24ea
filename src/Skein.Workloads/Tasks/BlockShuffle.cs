using Skein.Core.Numerics;

namespace Skein.Workloads.Tasks;

/// <summary>
/// One epoch's order for rows on disk. The rows are cut into small blocks, and the blocks into up to 512 consecutive strata. Each window of
/// the epoch takes one random block from every stratum, so it is a fair sample even of sorted data, and shuffles their rows. Any
/// position is reached without computing the earlier windows. Not thread-safe.
/// </summary>
/// <remarks>A window holds up to 32 MiB of rows.</remarks>
internal sealed class BlockShuffle
{
    private const int MaxStrata = 512, BlockBytes = 64 << 10, MaxBlockRows = 1024;

    private readonly int count, blockRows;
    private readonly long seed;
    private readonly int[] windows, rotations, starts, rows;
    private readonly Action<(int First, int Count)[]>? prefetch;
    private readonly bool isEven;
    private int current = -1;

    private BlockShuffle(
        int count, int blockRows, SplitMix64 random, Action<(int, int)[]>? prefetch, bool isEven, bool isSequential = false)
    {
        (this.count, this.isEven, this.blockRows, seed) = (count, isEven, blockRows, (long)random.State);
        // A block of one row is read whole when it is needed, and a window of them may exceed the memory.
        this.prefetch = blockRows > 1 ? prefetch : null;
        int windowCount = Ceiling(Ceiling(count, blockRows), MaxStrata);
        windows = [.. Enumerable.Range(0, windowCount)];
        if (!isSequential) random.Shuffle<int>(windows);
        rotations = new int[Ceiling(Ceiling(count, blockRows), windowCount)];
        foreach (ref int rotation in rotations.AsSpan()) rotation = random.Next(windowCount);
        rows = new int[rotations.Length * blockRows];

        // Only the last stratum can lack a block, or have a short one.
        starts = new int[windowCount + 1];
        for (int i = 0; i < windowCount; i++) starts[i + 1] = starts[i] + rows.Length - blockRows + BlockOf(i, rotations.Length - 1).Count;
    }

    /// <summary>Returns an epoch's order; null if all rows fit into one window, which calls for a uniform shuffle.</summary>
    /// <param name="count">The number of rows.</param>
    /// <param name="rowBytes">The size of a row.</param>
    /// <param name="seed">The trainer's seed.</param>
    /// <param name="epoch">The epoch.</param>
    /// <param name="prefetch">Receives the blocks of each window once, up to a window before its rows are needed.</param>
    public static EpochOrder? For(int count, int rowBytes, long seed, int epoch, Action<(int First, int Count)[]>? prefetch = null) =>
        count <= BlockRows(rowBytes) * MaxStrata
            ? null
            : new BlockShuffle(count, BlockRows(rowBytes), new(seed, epoch), prefetch, false).Read;

    /// <summary>
    /// Like <see cref="For"/>, but the strata take turns. Every range of the rows then has nearly its exact share of every batch, so ranks
    /// that own such ranges do not wait for each other. Beyond about a hundred ranks, that takes a <see cref="StratifiedShuffle"/>.
    /// </summary>
    public static EpochOrder Even(int count, int rowBytes, long seed, int epoch, Action<(int First, int Count)[]>? prefetch = null) =>
        new BlockShuffle(count, BlockRows(rowBytes), new(seed, epoch), prefetch, true).Read;

    /// <summary>
    /// Like <see cref="Even"/>, with blocks of so many rows. If <paramref name="isSequential"/>, each stratum is read from a random block
    /// onward in its stored order, and a window is the shuffle buffer of those streams.
    /// </summary>
    public static EpochOrder OfStreams(
        int count, int blockRows, bool isSequential, long seed, int epoch, Action<(int First, int Count)[]> prefetch) =>
        new BlockShuffle(count, blockRows, new(seed, epoch), prefetch, true, isSequential).Read;

    /// <summary>Alternates between the halves at every scale, like a scrambled van der Corput sequence (Owen 1995).</summary>
    public static T[] Alternate<T>(T[] items, ref SplitMix64 random)
    {
        if (items.Length < 2) return items;
        if (random.Next(2) == 0) Array.Reverse(items);
        int half = Ceiling(items.Length, 2);
        T[] even = Alternate(items[..half], ref random), odd = Alternate(items[half..], ref random);
        for (int i = 0; i < items.Length; i++) items[i] = (i % 2 == 0 ? even : odd)[i / 2];
        return items;
    }

    private static int BlockRows(int rowBytes) => Math.Clamp(BlockBytes / rowBytes, 1, MaxBlockRows);

    private static int Ceiling(int dividend, int divisor) => ((dividend - 1) / divisor) + 1;

    private void Read(long start, Span<long> samples)
    {
        for (int i = 0; i < samples.Length; i++)
        {
            int position = (int)start + i;
            if (current < 0 || position < starts[current] || position >= starts[current + 1]) Enter(position);
            samples[i] = rows[position - starts[current]];
        }
    }

    private void Enter(int position)
    {
        int found = Array.BinarySearch(starts, position), window = found >= 0 ? found : ~found - 1;
        (int First, int Count)[] blocks = BlocksOf(window);
        if (current < 0 || window != current + 1) prefetch?.Invoke(blocks);
        if (window + 1 < windows.Length) prefetch?.Invoke(BlocksOf(window + 1));
        if (isEven) TakeTurns(blocks, new(seed, window));
        else Shuffle(blocks, new(seed, window));
        current = window;
    }

    private void Shuffle((int First, int Count)[] blocks, SplitMix64 random)
    {
        int length = 0;
        foreach ((int first, int size) in blocks)
        {
            for (int row = 0; row < size; row++) rows[length++] = first + row;
        }

        random.Shuffle(rows.AsSpan(0, length));
    }

    // The blocks share one permutation, and each rotates it by a random offset.
    private void TakeTurns((int First, int Count)[] blocks, SplitMix64 random)
    {
        blocks = Alternate([.. blocks], ref random);
        int[] permutation = [.. Enumerable.Range(0, blockRows)], offsets = new int[blocks.Length];
        random.Shuffle<int>(permutation);
        foreach (ref int offset in offsets.AsSpan()) offset = random.Next(blockRows);
        int length = 0;
        foreach (int place in permutation)
        {
            for (int block = 0; block < blocks.Length; block++)
            {
                int row = (place + offsets[block]) % blockRows;
                if (row < blocks[block].Count) rows[length++] = blocks[block].First + row;
            }
        }
    }

    private (int First, int Count)[] BlocksOf(int window) =>
        [.. Enumerable.Range(0, rotations.Length).Select(stratum => BlockOf(window, stratum))];

    private (int First, int Count) BlockOf(int window, int stratum)
    {
        long block = ((long)stratum * windows.Length) + ((windows[window] + rotations[stratum]) % windows.Length);
        long first = Math.Min(count, block * blockRows);
        return ((int)first, (int)Math.Min(blockRows, count - first));
    }
}
