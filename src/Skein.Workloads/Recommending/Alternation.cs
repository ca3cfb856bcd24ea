using Skein.Collectives;
using Skein.Core.Numerics;

namespace Skein.Workloads.Recommending;

/// <summary>
/// The steps of ALS on one set of pairs. A step solves this rank's users, and then the items with an <see cref="ItemSolver"/>. Every sum
/// has a fixed order, so the result has the same bits on any number of ranks.
/// </summary>
internal sealed class Alternation
{
    private const double ConfidenceTimesDensity = 0.1, MinConfidence = 1, MaxConfidence = 40;
    private const int RowsPerChunk = 64;

    private readonly ParallelOptions threads = new() { MaxDegreeOfParallelism = TorchSharp.torch.get_num_threads() };
    private readonly ReadingGroup ranks;
    private readonly SparseRows byUser;
    private readonly ItemSolver solver;
    private readonly string[] catalog;
    private readonly int width, usedItems;
    private readonly float[] users;

    /// <summary>Indexes the pairs by item. Collective.</summary>
    public Alternation(ProcessGroup group, Identifier[] own, SparseRows byUser, string[] catalog, int width)
    {
        (ranks, this.byUser, this.catalog, this.width) = (SharedReading.Of(group), byUser, catalog, width);
        solver = new(group, own, byUser, (catalog.Length, width), threads);
        users = new float[byUser.Count * width];
        (Pairs, usedItems) = (Popularity.Sum(), Popularity.Count(static count => count > 0));
    }

    /// <inheritdoc cref="ItemSolver.Popularity"/>
    public long[] Popularity => solver.Popularity;

    /// <inheritdoc cref="ItemSolver.ActiveUsers"/>
    public long ActiveUsers => solver.ActiveUsers;

    /// <summary>The number of pairs of positive weight, on all ranks.</summary>
    public double Pairs { get; }

    /// <summary>The sparser the data, the more an interaction must count against all the pairs without one.</summary>
    public double UsualConfidence => Math.Clamp(ConfidenceTimesDensity * ActiveUsers * usedItems / Pairs, MinConfidence, MaxConfidence);

    /// <summary>Returns the constants for these pairs.</summary>
    public AlsConstants ConstantsOf(AlsSetting setting, double typicalWeight)
    {
        // The penalty removes the singular values below it. This is the largest one of random interactions of the same density.
        double noise = (1 + setting.Confidence) * (Math.Sqrt(Pairs / ActiveUsers) + Math.Sqrt(Pairs / usedItems));
        return new(width, setting.Confidence, setting.Regularization * noise, typicalWeight);
    }

    /// <summary>Initializes the vectors that are still zero, of the items that have interactions.</summary>
    public void Randomize(float[] items, AlsConstants constants, long seed)
    {
        // Uniform values of this range make YᵀY about as large as the penalty.
        double range = Math.Sqrt(12 * constants.Penalty / usedItems);
        for (int item = 0; item < catalog.Length; item++)
        {
            Span<float> vector = items.AsSpan(item * width, width);
            if (Popularity[item] == 0 || vector.ContainsAnyExcept(0f)) continue;
            var random = new SplitMix64(seed, (long)Identifier.Of(catalog[item]).Hash);
            foreach (ref float value in vector) value = (float)((random.NextDouble() - 0.5) * range);
        }
    }

    /// <summary>Updates the items that have users, and returns the objective as a share of that of vectors of zeros. Collective.</summary>
    public double Step(float[] items, AlsConstants constants)
    {
        var factors = new FixedFactors(items, constants);
        var losses = new double[(byUser.Count + RowsPerChunk - 1) / RowsPerChunk];
        Parallel.For(0, losses.Length, threads, chunk =>
        {
            for (int row = chunk * RowsPerChunk; row < Math.Min(byUser.Count, (chunk + 1) * RowsPerChunk); row++)
            {
                losses[chunk] += factors.Solve(byUser[row], users.AsSpan(row * width, width));
            }
        });
        double unfitted = ranks.Concat(losses.Sum()).Sum();
        return 1 - (solver.Solve(users, constants, items) / unfitted);
    }
}
