using System.Buffers;
using Skein.Collectives;

namespace Skein.Workloads.Recommending;

/// <summary>
/// Solves the items' vectors while the users' vectors stay on their ranks. Each rank solves a range of the items, and receives their
/// <see cref="UserSums"/> in rounds of bounded size. All of its calls are collective.
/// </summary>
internal sealed class ItemSolver
{
    // A chunk of items is one thread's work. With 64 factors, a rank sends about 16 MiB in a round.
    private const int ChunksPerRound = 64, VectorsPerChunk = 1024;

    private readonly ProcessGroup group;
    private readonly ReadingGroup ranks;
    private readonly Identifier[] users;
    private readonly SparseRows byItem;
    private readonly Cell[] active;
    private readonly ParallelOptions threads;
    private readonly ArrayBufferWriter<float>[] outgoing;
    private readonly int chunksPerRank, width;

    // The first item of each chunk, followed by the number of items. A rank's chunks are consecutive.
    private readonly int[] bounds;
    private float[] sent = [], received = [];

    /// <param name="group">The ranks.</param>
    /// <param name="users">This rank's users.</param>
    /// <param name="byUser">Their pairs to learn from.</param>
    /// <param name="shape">The number of items, and the length of a vector.</param>
    /// <param name="threads">This rank's threads.</param>
    public ItemSolver(ProcessGroup group, Identifier[] users, SparseRows byUser, (int Items, int Width) shape, ParallelOptions threads)
    {
        (this.group, ranks, this.users, this.threads, width) = (group, SharedReading.Of(group), users, threads, shape.Width);
        byItem = byUser.Transpose(shape.Items);
        active = [.. Enumerable.Range(0, byUser.Count).Where(user => !byUser[user].IsEmpty).Select(static user => new Cell(1, user))];
        ActiveUsers = ranks.Total(active.Length);
        ranks.Sum(Popularity = Array.ConvertAll(byItem.Sizes(), static size => (long)size));

        // Factoring an item's matrix takes about as long as adding one vector for each factor.
        long[] costs = Array.ConvertAll(Popularity, count => Math.Min(count, ranks.Size * UserSums.UsersToHalve) + width);
        long total = costs.Sum(), done = 0;
        chunksPerRank = ChunksPerRound * (int)(1 + (total / ranks.Size / ChunksPerRound / VectorsPerChunk));
        bounds = new int[(chunksPerRank * ranks.Size) + 1];
        for (int chunk = 1, item = 0; chunk < bounds.Length; bounds[chunk++] = item)
        {
            while (done * (bounds.Length - 1) < total * chunk) done += costs[item++];
        }

        outgoing = [.. Enumerable.Range(0, ChunksPerRound * ranks.Size).Select(static _ => new ArrayBufferWriter<float>())];
    }

    /// <summary>The number of users who have each item with a positive weight.</summary>
    public long[] Popularity { get; }

    /// <summary>The number of users who have any pair.</summary>
    public long ActiveUsers { get; }

    /// <summary>Replaces the vectors of the items that have users, on all ranks.</summary>
    /// <param name="vectors">The vectors of this rank's users.</param>
    /// <param name="constants">The confidence and the penalty.</param>
    /// <param name="items">The vectors of all items.</param>
    /// <returns>How much lower the loss is than with vectors of zeros.</returns>
    public double Solve(float[] vectors, AlsConstants constants, float[] items)
    {
        using NormalEquations gram = GramOf(vectors, constants.Unweighted());
        double penalty = gram.AddPenalty();
        var sums = new UserSums(ranks, users, vectors, constants);
        var gains = new double[chunksPerRank];
        int step = ranks.Size == 1 ? chunksPerRank : ChunksPerRound;
        for (int first = 0; first < chunksPerRank; first += step)
        {
            int[]? starts = ranks.Size == 1 ? null : Exchange(sums, first);
            Parallel.For(0, step, threads, at => gains[first + at] = SolveChunk(
                (ranks.Rank * chunksPerRank) + first + at, starts is null ? [] : starts.AsSpan(at * ranks.Size, ranks.Size)));
        }

        int[] ends = [.. Enumerable.Range(0, ranks.Size + 1).Select(rank => bounds[rank * chunksPerRank] * width)];
        int[] shares = [.. ends.Zip(ends.Skip(1), static (start, end) => end - start)];
        if (ranks.Size > 1) group.AllGather<float>(items.AsSpan(ends[ranks.Rank], shares[ranks.Rank]).ToArray(), items, shares);
        return ranks.Concat(gains.Sum()).Sum() - penalty;

        double SolveChunk(int chunk, Span<int> positions)
        {
            double gain = 0;
            for (int item = bounds[chunk]; item < bounds[chunk + 1]; item++)
            {
                if (Popularity[item] == 0) continue;
                using var equations = new NormalEquations(constants);
                if (positions.IsEmpty) sums.Sum(equations, byItem[item]);
                else sums.Read(equations, Popularity[item], received, positions);
                equations.Add(gram.Matrix);
                gain += equations.Solve(items.AsSpan(item * width, width));
            }

            return gain;
        }
    }

    // XᵀX is the matrix of an item that every user has with a confidence of 1.
    private NormalEquations GramOf(float[] vectors, AlsConstants constants)
    {
        var sums = new UserSums(ranks, users, vectors, constants);
        var message = new ArrayBufferWriter<float>();
        sums.Write(active, ActiveUsers, message);
        int[] positions = Array.ConvertAll(ranks.Starts(message.WrittenCount), static start => (int)start);
        float[] messages = ranks.Concat(message.WrittenSpan.ToArray());
        var gram = new NormalEquations(constants);
        sums.Read(gram, ActiveUsers, messages, positions);
        return gram;
    }

    /// <summary>Delivers a round of each rank's chunks, and returns where the messages start: [chunk, sender].</summary>
    private int[] Exchange(UserSums sums, int first)
    {
        Parallel.For(0, outgoing.Length, threads, at =>
        {
            int chunk = (at / ChunksPerRound * chunksPerRank) + first + (at % ChunksPerRound);
            outgoing[at].ResetWrittenCount();
            for (int item = bounds[chunk]; item < bounds[chunk + 1]; item++)
            {
                if (Popularity[item] > 0) sums.Write(byItem[item], Popularity[item], outgoing[at]);
            }
        });
        int[] sending = Array.ConvertAll(outgoing, static message => message.WrittenCount), receiving = new int[outgoing.Length];
        group.AllToAll<int>(sending, receiving);
        Span<float> input = Reserve(ref sent, sending.Sum());
        for (int at = 0, start = 0; at < outgoing.Length; start += sending[at++]) outgoing[at].WrittenSpan.CopyTo(input[start..]);
        group.AllToAll<float>(input, Reserve(ref received, receiving.Sum()), ByRank(sending), ByRank(receiving));
        var starts = new int[receiving.Length];
        for (int at = 0, start = 0; at < starts.Length; start += receiving[at++])
        {
            starts[(at % ChunksPerRound * ranks.Size) + (at / ChunksPerRound)] = start;
        }

        return starts;

        static int[] ByRank(int[] lengths) => [.. lengths.Chunk(ChunksPerRound).Select(static rank => rank.Sum())];

        static Span<float> Reserve(ref float[] buffer, int length) =>
            (buffer.Length < length ? buffer = new float[length + (length / 4)] : buffer).AsSpan(0, length);
    }
}
