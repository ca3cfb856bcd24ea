using System.Runtime.InteropServices;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Training;
using Skein.Workloads.Tasks;

namespace Skein.Workloads.Recommending;

/// <summary>
/// Implicit alternating least squares. Each rank holds the interactions and the vectors of its own users, and the vectors of all items. A
/// step solves the rank's users, and then the items with an <see cref="ItemSolver"/>. Every sum has a fixed order, so the model has the
/// same bits on any number of ranks. The items' vectors are the whole state.
/// </summary>
internal sealed class AlsLearner : ILearner
{
    public const int DefaultFactors = 64, DefaultIterations = 10;
    public const double DefaultRegularization = 0.5;

    private const double ConfidenceTimesDensity = 0.1, LeastConfidence = 1, MostConfidence = 40;
    private const int RowsPerChunk = 64, FinalSteps = 3;

    private readonly LearnerContext context;
    private readonly RecommendData data;
    private readonly InteractionLog log;
    private readonly RecommenderOptions options;
    private readonly FoldInRanker? initial;
    private readonly float[] users;
    private readonly ReadingGroup ranks;
    private readonly InteractionShard shard;
    private readonly ParallelOptions threads = new() { MaxDegreeOfParallelism = TorchSharp.torch.get_num_threads() };
    private readonly int width;
    private ItemSolver solver;
    private float[] items, spare;
    private int steps;

    /// <exception cref="InvalidDataException">The data has nothing to learn from or to score.</exception>
    public AlsLearner(LearnerContext context, RecommenderOptions outline)
    {
        (this.context, data) = (context, (RecommendData)context.Data);
        (log, width, ranks) = (data.Log, outline.Constants.Factors, SharedReading.Of(context.Group));
        shard = log.Shard.ShareOf(ranks);
        solver = SolverOf(shard.Training);
        foreach (bool isTest in Splits) new RankingScore(log, shard, isTest).Choose(ranks);
        options = Complete(outline);
        initial = context.Options.Initial is { } model ? RecommenderModel.RankerOf(model) : null;
        users = new float[shard.Users.Length * width];
        (items, steps) = context.Saved is { } saved
            ? (MemoryMarshal.Cast<byte, float>(saved.AsSpan(sizeof(int))).ToArray(), BitConverter.ToInt32(saved))
            : (FirstVectors(), 0);
        spare = new float[items.Length];
    }

    public bool IsFinished => steps >= PlannedSteps;

    public long? PlannedSteps => context.Options.Iterations ?? DefaultIterations;

    private bool[] Splits => log.Test is null ? [false] : context.Options.ValidationMetrics ? [true, false] : [true];

    /// <summary>Returns the objective as a share of that of vectors of zeros.</summary>
    public double Step()
    {
        double loss = Alternate(shard.Training);
        steps++;
        return loss;
    }

    public void Finish()
    {
        Dictionary<ScorePurpose, TaskScore> scores =
            Score(log.LearnsHeldOut ? "after it was scored, the model was trained on the held-out interactions too" : null);
        if (shard.Unsplit is { } all)
        {
            // Frees the old solver's cells before the new ones are allocated.
            solver = null!;
            solver = SolverOf(all);
            Randomize(items);
            for (int left = Math.Min(steps, FinalSteps); left > 0; left--) Alternate(all);
        }

        ((RecommenderModel)context.Model).Set(items, PopularShares());
        (data.Chosen, data.Scores) = (options, scores);
    }

    public byte[] Save() => [.. BitConverter.GetBytes(steps), .. MemoryMarshal.AsBytes(items.AsSpan())];

    public void Dispose() { }

    private ItemSolver SolverOf(SparseRows byUser) => new(context.Group, shard.Users, byUser, (log.Catalog.Length, width), threads);

    private double Alternate(SparseRows byUser)
    {
        double unfitted = ranks.Concat(SolveUsers(byUser)).Sum();
        // An item of the initial model that nobody has touched since keeps its vector, instead of being forgotten.
        items.CopyTo(spare, 0);
        double loss = 1 - (solver.Solve(users, options.Constants, spare) / unfitted);
        if (!double.IsFinite(loss)) throw new InvalidOperationException("training diverged: raise --regularization, or lower --confidence");
        (items, spare) = (spare, items);
        return loss;
    }

    private float[] PopularShares() => Array.ConvertAll(solver.Popularity, count => (float)count / solver.ActiveUsers);

    private Dictionary<ScorePurpose, TaskScore> Score(string? note)
    {
        var ranker = new FoldInRanker(log.Catalog, new(items, options.Constants), PopularShares());
        var running = new PredictionOptions { Workers = Math.Min(threads.MaxDegreeOfParallelism, 256), Group = ranks };
        Dictionary<ScorePurpose, TaskScore> scores = [];
        foreach (bool isTest in Splits)
        {
            var split = new RankingScore(log, shard, isTest) { Note = note };
            bool isMain = isTest == Splits[0];
            scores[isMain ? ScorePurpose.Test : ScorePurpose.Validation] = split.Of(ranker, running);
            if (isMain && initial is not null) scores[ScorePurpose.Initial] = split.Of(initial, running);
        }

        return scores;
    }

    private RecommenderOptions Complete(RecommenderOptions outline)
    {
        double pairs = solver.Popularity.Sum(), usedItems = solver.Popularity.Count(static count => count > 0);
        if (pairs == 0) throw new InvalidDataException($"{log.Data.Table.Name} has no training row of positive weight: check --target");
        // The sparser the data, the more an interaction must count against all the pairs without one.
        double confidence = outline.Constants.Confidence > 0
            ? outline.Constants.Confidence
            : Math.Clamp(ConfidenceTimesDensity * solver.ActiveUsers * usedItems / pairs, LeastConfidence, MostConfidence);
        // The penalty removes the singular values below it. This is the largest one of random interactions of the same density.
        double noise = (1 + confidence) * (Math.Sqrt(pairs / solver.ActiveUsers) + Math.Sqrt(pairs / usedItems));
        return outline with { Constants = outline.Constants with { Confidence = confidence, Penalty = outline.Regularization * noise } };
    }

    private float[] FirstVectors()
    {
        var vectors = new float[log.Catalog.Length * width];
        int[] known = initial?.Locate(log.Catalog) ?? [];
        for (int item = 0; item < known.Length; item++)
        {
            if (known[item] >= 0) initial!.Factors[known[item]].CopyTo(vectors.AsSpan(item * width));
        }

        Randomize(vectors);
        return vectors;
    }

    /// <summary>Initializes the vectors that are still zero, of the items that have interactions.</summary>
    private void Randomize(float[] vectors)
    {
        // Uniform values of this range make YᵀY about as large as the penalty.
        double range = Math.Sqrt(12 * options.Constants.Penalty / solver.Popularity.Count(static count => count > 0));
        for (int item = 0; item < log.Catalog.Length; item++)
        {
            Span<float> vector = vectors.AsSpan(item * width, width);
            if (solver.Popularity[item] == 0 || vector.ContainsAnyExcept(0f)) continue;
            var random = new SplitMix64(context.Options.Seed, (long)Identifier.Of(log.Catalog[item]).Hash);
            foreach (ref float value in vector) value = (float)((random.NextDouble() - 0.5) * range);
        }
    }

    /// <summary>Solves this rank's users, and returns their loss with vectors of zeros.</summary>
    private double SolveUsers(SparseRows rows)
    {
        var factors = new FixedFactors(items, options.Constants);
        var losses = new double[(rows.Count + RowsPerChunk - 1) / RowsPerChunk];
        Parallel.For(0, losses.Length, threads, chunk =>
        {
            for (int row = chunk * RowsPerChunk; row < Math.Min(rows.Count, (chunk + 1) * RowsPerChunk); row++)
            {
                losses[chunk] += factors.Solve(rows[row], users.AsSpan(row * width, width));
            }
        });
        return losses.Sum();
    }
}
