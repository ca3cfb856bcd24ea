using System.Diagnostics.CodeAnalysis;
using System.Runtime.InteropServices;
using Skein.Collectives;
using Skein.Data.Prediction;
using Skein.Training;
using Skein.Workloads.Tasks;

namespace Skein.Workloads.Recommending;

/// <summary>
/// Implicit alternating least squares. Each rank holds the interactions of a range of users and of a range of items. A step solves the
/// rank's users, all-gathers their vectors, and does the same for the items. Every vector is computed by one rank from the same values in
/// the same order, so the model has the same bits on any number of ranks. The items' vectors are the whole state.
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
    private readonly int width, threads = TorchSharp.torch.get_num_threads();
    private InteractionShard byUser;
    private SparseRows byItem;
    private int[] itemShares, popularity;
    private float[] items, spare;
    private int activeUsers, steps;

    /// <exception cref="InvalidDataException">The data has changed, or has nothing to learn from or to score.</exception>
    public AlsLearner(LearnerContext context, RecommenderOptions outline)
    {
        (this.context, data) = (context, (RecommendData)context.Data);
        (log, width) = (data.Log, outline.Constants.Factors);
        Read(holdsOut: true);
        foreach (bool isTest in Splits) new RankingScore(log, byUser, isTest).Choose(Group);
        options = Complete(outline);
        initial = context.Options.Initial is { } model ? RecommenderModel.RankerOf(model) : null;
        users = new float[log.Users.Length * width];
        (items, steps) = context.Saved is { } saved
            ? (MemoryMarshal.Cast<byte, float>(saved.AsSpan(sizeof(int))).ToArray(), BitConverter.ToInt32(saved))
            : (FirstVectors(), 0);
        spare = new float[items.Length];
    }

    public bool IsFinished => steps >= PlannedSteps;

    public long? PlannedSteps => context.Options.Iterations ?? DefaultIterations;

    private ProcessGroup Group => context.Group;

    private bool[] Splits => log.Test is null ? [false] : context.Options.ValidationMetrics ? [true, false] : [true];

    /// <summary>Returns the objective as a share of that of vectors of zeros.</summary>
    public double Step()
    {
        double loss = Alternate();
        steps++;
        return loss;
    }

    public void Finish()
    {
        // The latest interactions say most about the next ones, and are the only ones of new items. A random tenth is hardly missed.
        bool learnsHeldOut = log.Test is null && log.Data.Columns.Time is not null;
        Dictionary<ScorePurpose, TaskScore> scores =
            Score(learnsHeldOut ? "after it was scored, the model was trained on the held-out interactions too" : null);
        if (learnsHeldOut)
        {
            // Frees the old shards before the new ones are read.
            (byUser, byItem) = (null!, null!);
            Read(holdsOut: false);
            Randomize(items);
            for (int left = Math.Min(steps, FinalSteps); left > 0; left--) Alternate();
        }

        ((RecommenderModel)context.Model).Set(items, PopularShares());
        (data.Chosen, data.Scores) = (options, scores);
    }

    public byte[] Save() => [.. BitConverter.GetBytes(steps), .. MemoryMarshal.AsBytes(items.AsSpan())];

    public void Dispose() { }

    [MemberNotNull(nameof(byUser), nameof(byItem), nameof(itemShares), nameof(popularity))]
    private void Read(bool holdsOut)
    {
        // Factoring a row's matrix takes about as long as adding this many interactions to it.
        byUser = InteractionShard.Read(log, Group, rowCost: width, holdsOut);
        (byItem, itemShares, popularity) = byUser.Transpose(log, Group, rowCost: width);
        SparseRows own = byUser.Training;
        int[] active = [Enumerable.Range(own.First, own.End - own.First).Count(user => !own[user].IsEmpty)];
        Group.AllReduce(active.AsSpan());
        activeUsers = active[0];
    }

    private double Alternate()
    {
        Solve(new(items, options.Constants), byUser.Training, byUser.Shares, users);
        var solvedUsers = new FixedFactors(users, options.Constants);
        double[] losses = Solve(solvedUsers, byItem, itemShares, spare);
        Group.AllReduce(losses.AsSpan());
        // An item of the initial model that nobody has touched since keeps its vector, instead of being forgotten.
        for (int item = 0; item < popularity.Length; item++)
        {
            if (popularity[item] == 0) items.AsSpan(item * width, width).CopyTo(spare.AsSpan(item * width));
        }

        double loss = (losses[0] + (options.Constants.Penalty * solvedUsers.SquaredNorm)) / losses[1];
        if (!double.IsFinite(loss)) throw new InvalidOperationException("training diverged: raise --regularization, or lower --confidence");
        (items, spare) = (spare, items);
        return loss;
    }

    private float[] PopularShares() => Array.ConvertAll(popularity, count => (float)count / activeUsers);

    private Dictionary<ScorePurpose, TaskScore> Score(string? note)
    {
        var ranker = new FoldInRanker(log.Catalog, new(items, options.Constants), PopularShares());
        var running = new PredictionOptions { Workers = Math.Min(threads, 256) };
        Dictionary<ScorePurpose, TaskScore> scores = [];
        foreach (bool isTest in Splits)
        {
            var split = new RankingScore(log, byUser, isTest) { Note = note };
            bool isMain = isTest == Splits[0];
            scores[isMain ? ScorePurpose.Test : ScorePurpose.Validation] = split.Of(ranker, running, Group);
            if (isMain && initial is not null) scores[ScorePurpose.Initial] = split.Of(initial, running, Group);
        }

        return scores;
    }

    private RecommenderOptions Complete(RecommenderOptions outline)
    {
        double pairs = popularity.Sum(static count => (long)count), usedItems = popularity.Count(static count => count > 0);
        if (pairs == 0) throw new InvalidDataException($"{log.Data.Table.Name} has no training row of positive weight: check --target");
        // The sparser the data, the more an interaction must count against all the pairs without one.
        double confidence = outline.Constants.Confidence > 0
            ? outline.Constants.Confidence
            : Math.Clamp(ConfidenceTimesDensity * activeUsers * usedItems / pairs, LeastConfidence, MostConfidence);
        // The penalty removes the singular values below it. This is the largest one of random interactions of the same density.
        double noise = (1 + confidence) * (Math.Sqrt(pairs / activeUsers) + Math.Sqrt(pairs / usedItems));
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
        double range = Math.Sqrt(12 * options.Constants.Penalty / popularity.Count(static count => count > 0));
        for (int item = 0; item < log.Catalog.Length; item++)
        {
            Span<float> vector = vectors.AsSpan(item * width, width);
            if (popularity[item] == 0 || vector.ContainsAnyExcept(0f)) continue;
            var random = new SplitMix64(context.Options.Seed, (long)Identifier.Of(log.Catalog[item]).Hash);
            foreach (ref float value in vector) value = (float)((random.NextDouble() - 0.5) * range);
        }
    }

    /// <summary>Solves this rank's rows and gathers those of all ranks. Returns this rank's loss, and that of vectors of zeros.</summary>
    private double[] Solve(FixedFactors other, SparseRows rows, int[] shares, float[] vectors)
    {
        var losses = new (double Fitted, double Unfitted)[(rows.End - rows.First + RowsPerChunk - 1) / RowsPerChunk];
        Parallel.For(0, losses.Length, new() { MaxDegreeOfParallelism = threads }, chunk =>
        {
            int first = rows.First + (chunk * RowsPerChunk);
            for (int row = first; row < Math.Min(rows.End, first + RowsPerChunk); row++)
            {
                (double loss, double unfitted) = other.Solve(rows[row], vectors.AsSpan(row * width, width));
                losses[chunk] = (losses[chunk].Fitted + loss, losses[chunk].Unfitted + unfitted);
            }
        });
        Span<float> own = vectors.AsSpan((rows.First * width)..(rows.End * width));
        if (Group.WorldSize > 1) Group.AllGather<float>(own.ToArray(), vectors, Array.ConvertAll(shares, count => count * width));
        return [losses.Sum(static chunk => chunk.Fitted), losses.Sum(static chunk => chunk.Unfitted)];
    }
}
