using Skein.Training;
using Skein.Training.Data;

namespace Skein.Workloads.Tables;

/// <summary>
/// One epoch's order for rows on disk. The rows are cut into small blocks, and the blocks into up to 512 consecutive strata. Each window of
/// the epoch takes one random block from every stratum, so it is a fair sample even of sorted data, and shuffles their rows uniformly. Any
/// position is reached without computing the earlier windows. Not thread-safe.
/// </summary>
internal sealed class BlockShuffle
{
    private const int MostStrata = 512, BlockBytes = 64 << 10, MostBlockRows = 1024;

    private readonly int count, blockRows;
    private readonly long seed;
    private readonly int[] windows, rotations, starts, rows;
    private readonly Action<(int First, int Count)[]>? prefetch;
    private int current = -1;

    private BlockShuffle(int count, int blockRows, int windowCount, SplitMix64 random, Action<(int, int)[]>? prefetch)
    {
        (this.count, this.blockRows, this.prefetch, seed) = (count, blockRows, prefetch, (long)random.State);
        windows = [.. Enumerable.Range(0, windowCount)];
        random.Shuffle<int>(windows);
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
    public static EpochOrder? For(int count, int rowBytes, long seed, int epoch, Action<(int First, int Count)[]>? prefetch = null)
    {
        int blockRows = Math.Clamp(BlockBytes / rowBytes, 1, MostBlockRows), windows = Ceiling(Ceiling(count, blockRows), MostStrata);
        // A block of one row is read whole when it is needed, and a window of them may exceed the memory.
        return windows == 1 ? null : new BlockShuffle(count, blockRows, windows, new(seed, epoch), blockRows > 1 ? prefetch : null).Read;
    }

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
        int found = Array.BinarySearch(starts, position), window = found >= 0 ? found : ~found - 1, length = 0;
        (int First, int Count)[] blocks = BlocksOf(window);
        if (current < 0 || window != current + 1) prefetch?.Invoke(blocks);
        if (window + 1 < windows.Length) prefetch?.Invoke(BlocksOf(window + 1));
        foreach ((int first, int size) in blocks)
        {
            for (int row = 0; row < size; row++) rows[length++] = first + row;
        }

        new SplitMix64(seed, window).Shuffle(rows.AsSpan(0, length));
        current = window;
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
