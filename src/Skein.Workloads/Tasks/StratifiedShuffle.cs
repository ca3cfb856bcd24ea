using Skein.Core.Numerics;

namespace Skein.Workloads.Tasks;

/// <summary>
/// One epoch's order for a large table. The rows are cut into 4,096 equal strata, which take turns, so every range of the rows has nearly
/// its exact share of every batch. Each stratum is read in blocks from a random row on, and each block is shuffled. The order never depends
/// on the ranks, and any position is reached without computing the earlier ones. Not thread-safe.
/// </summary>
internal sealed class StratifiedShuffle
{
    // A power of two of ranks owns whole strata. Any other number up to 1,024 owns at least four each, which evens out the shared ones.
    private const int Strata = 4096;

    // A window, which is one block of every stratum, takes at most 64 MiB of the page cache.
    private const int BlockBytes = 16 << 10, MaxBlockRows = 256;

    private readonly long seed;
    private readonly int blockRows;
    private readonly Stratum[] strata;
    private readonly Action<(int First, int Count)[]>? prefetch;

    // All strata take part in so many turns. Those with a row more make up one last turn.
    private readonly int fullTurns;
    private readonly Stratum[] lastTurn;

    // The order of the rows within the current window's blocks.
    private readonly int[] places;
    private int current = -1;

    /// <inheritdoc cref="BlockShuffle.For" path="/param"/>
    public StratifiedShuffle(int count, int rowBytes, long seed, int epoch, Action<(int First, int Count)[]>? prefetch = null)
    {
        var random = new SplitMix64(seed, epoch);
        this.seed = (long)random.State;
        blockRows = Math.Clamp(BlockBytes / rowBytes, 1, MaxBlockRows);
        // A block of one row is read whole when it is needed, and a window of them may exceed the memory.
        this.prefetch = blockRows > 1 ? prefetch : null;
        places = new int[blockRows];

        var ascending = new Stratum[Strata];
        for (int index = 0; index < Strata; index++)
        {
            int first = (int)((long)count * index / Strata);
            int rows = (int)((long)count * (index + 1) / Strata) - first;
            ascending[index] = new Stratum(first, rows, Rotation: random.Next(Math.Max(1, rows)));
        }

        strata = BlockShuffle.Alternate(ascending, ref random);
        fullTurns = count / Strata;
        lastTurn = Array.FindAll(strata, stratum => stratum.Count > fullTurns);
    }

    /// <summary>Writes the rows of the epoch from a position on.</summary>
    public void Read(long start, Span<long> samples)
    {
        for (int i = 0; i < samples.Length; i++) samples[i] = FindRow((int)start + i);
    }

    private int FindRow(int position)
    {
        (int turn, int slot) = Math.DivRem(position, Strata);
        if (turn == fullTurns) return lastTurn[slot].RowAt(turn);
        (int window, int place) = Math.DivRem(turn, blockRows);
        if (window != current) Enter(window);
        return strata[slot].RowAt((window * blockRows) + places[place]);
    }

    private void Enter(int window)
    {
        if (current < 0 || window != current + 1) prefetch?.Invoke(ListBlocks(window));
        if (CountTurns(window + 1) > 0) prefetch?.Invoke(ListBlocks(window + 1));
        Span<int> order = places.AsSpan(0, CountTurns(window));
        for (int place = 0; place < order.Length; place++) order[place] = place;
        new SplitMix64(seed, window).Shuffle(order);
        current = window;
    }

    private int CountTurns(int window) => Math.Min(blockRows, fullTurns - (window * blockRows));

    private (int First, int Count)[] ListBlocks(int window)
    {
        int rows = CountTurns(window);
        var blocks = new List<(int First, int Count)>(Strata);
        foreach (Stratum stratum in strata)
        {
            int first = stratum.RowAt(window * blockRows);
            int beforeEnd = Math.Min(rows, stratum.First + stratum.Count - first);
            blocks.Add((first, beforeEnd));
            if (beforeEnd < rows) blocks.Add((stratum.First, rows - beforeEnd));
        }

        return [.. blocks];
    }

    /// <summary>Consecutive rows, which are read from the offset <paramref name="Rotation"/> on, and then from their start.</summary>
    private readonly record struct Stratum(int First, int Count, int Rotation)
    {
        public int RowAt(int offset) => First + ((Rotation + offset) % Count);
    }
}
