using System.Runtime.InteropServices;
using Skein.Core;

namespace Skein.Workloads.Recommending;

/// <summary>
/// Implicit alternating least squares. Each rank holds the interactions and the vectors of its own users, and the vectors of all items.
/// The items' vectors and the <see cref="AlsSetting"/> are the whole state.
/// </summary>
/// <remarks>
/// A pair counts 1 + confidence · log2(1 + weight / median weight) times. The <c>AlsSearch</c> needs at least about 3,000 pairs. After a
/// split by time is scored, the model trains three more steps on all rows. An evaluation or <c>--init-from</c> then holds out only later
/// interactions. With 64 factors, a rank needs about 300 bytes for each of its users, and 20 to 28 for each interaction.
/// </remarks>
internal sealed class AlsLearner : ILearner
{
    private const int DefaultIterations = 10, FinalSteps = 3;
    private const double UsualRegularization = 0.5;

    private readonly LearnerContext context;
    private readonly RecommendData data;
    private readonly LogSummary log;
    private readonly AlsSetting setting;
    private readonly AlsConstants constants;
    private readonly InitialItems? initial;
    private readonly InteractionShard shard;
    private readonly PredictionOptions running;
    private PlacedAlternation placed;
    private float[] items, spare;
    private int steps;

    /// <exception cref="InvalidDataException">The data has nothing to learn from or to score.</exception>
    public AlsLearner(LearnerContext context)
    {
        (this.context, data) = (context, (RecommendData)context.Data);
        log = data.Log;
        running = RankingScore.ShareAmong(SharedReading.Of(context.Group));
        shard = data.Shard.ShareOf(running.Group);
        placed = PlacedAlternation.Create(context.Teams, new(shard.Users, shard.Training), log.Catalog, data.Factors);
        foreach (bool isTest in Splits) new RankingScore(log, shard, isTest).Choose(running.Group);
        if (Counts.Pairs == 0)
        {
            throw new InvalidDataException($"{log.Name} has no training row of positive weight: check --target");
        }

        initial = context.Options.Initial is { } model ? new(model, log.Catalog) : null;
        (items, spare) = (new float[log.Catalog.Length * data.Factors], new float[log.Catalog.Length * data.Factors]);
        Span<byte> vectors = MemoryMarshal.AsBytes(items.AsSpan());
        setting = Choose(context.Saved is null ? [] : context.Saved.AsSpan(sizeof(int) + vectors.Length));
        constants = Counts.ConstantsOf(setting, log.TypicalWeight);
        if (context.Saved is { } saved)
        {
            steps = BitConverter.ToInt32(saved);
            saved.AsSpan(sizeof(int), vectors.Length).CopyTo(vectors);
        }
        else
        {
            initial?.Restore(items, static _ => 1);
            Counts.Randomize(items, constants, context.Options.Seed);
        }
    }

    public bool IsFinished => steps >= PlannedSteps;

    public string StepName => "iteration";

    public long? PlannedSteps => CountSteps(context.Options);

    private Alternation Counts => placed.Whole;

    private bool[] Splits => log.TestName is null ? [false] : context.Options.ValidationMetrics ? [true, false] : [true];

    private long Users => Math.Max(Counts.ActiveUsers, initial?.Users ?? 0);

    public static int CountSteps(TaskOptions options)
    {
        int usual = options.Resolved.Choose("iterations", DefaultIterations);
        return options.Iterations ?? usual;
    }

    /// <summary>Returns the default regularization, from which any search starts.</summary>
    public static double ChooseFirstRegularization(TaskOptions options) => options.Resolved.Choose("regularization", UsualRegularization);

    /// <summary>Returns the objective as a share of that of vectors of zeros.</summary>
    public double Step()
    {
        double loss = Alternate();
        steps++;
        return loss;
    }

    public void Finish()
    {
        Dictionary<ScorePurpose, TaskScore> scores = Score();
        if (shard.Unsplit is { } all)
        {
            // Frees the old cells and user vectors before the new ones are allocated.
            placed = null!;
            if (HostProcess.MayCollect) GC.Collect();
            placed = PlacedAlternation.Create(context.Teams, new(shard.Users, all), log.Catalog, data.Factors);
            Counts.Randomize(items, constants, context.Options.Seed);
            for (int left = Math.Min(steps, FinalSteps); left > 0; left--) Alternate();
        }

        ((RecommenderModel)context.Model).Set(items, PopularShares());
        (data.Chosen, data.Scores) = (new(constants, setting.Regularization) { Users = Users }, scores);
    }

    public byte[] Save() =>
        [.. BitConverter.GetBytes(steps), .. MemoryMarshal.AsBytes(items.AsSpan()), .. MemoryMarshal.AsBytes<AlsSetting>([setting])];

    public void Dispose() { }

    // A checkpoint may have no setting.
    private AlsSetting Choose(ReadOnlySpan<byte> saved)
    {
        TaskOptions given = context.Options;
        AlsSetting start = !saved.IsEmpty ? MemoryMarshal.Read<AlsSetting>(saved)
            : given.Initial is { } model && RecommenderOptions.Of(model.Description) is var before
                ? new(before.Constants.Confidence, before.Regularization)
                : new(Counts.UsualConfidence, ChooseFirstRegularization(given));
        start = new(given.Confidence ?? start.Confidence, given.Regularization ?? start.Regularization);
        if (context.Saved is not null || !AlsSearch.IsWanted(given, log)) return start;
        TeamPairs ofTeam = new TeamPairs(shard.Users, shard.Training).CopyTo(context.Teams, context.Teams.Count);
        return new AlsSearch(context, log, ofTeam).Improve(start, data.Factors);
    }

    private double Alternate()
    {
        // If a collective fails, the state must still be that before the step.
        items.CopyTo(spare, 0);
        double loss = placed.Step(spare, constants);
        if (!double.IsFinite(loss)) throw new Core.DivergenceException("raise --regularization, or lower --confidence");
        initial?.Restore(spare, item => initial.MissingShare(item, Counts.Popularity[item]));
        (items, spare) = (spare, items);
        return loss;
    }

    private float[] PopularShares() =>
        [.. Counts.Popularity.Select((count, item) => (float)Math.Max(count, initial?.Popularity[item] ?? 0) / Users)];

    private Dictionary<ScorePurpose, TaskScore> Score()
    {
        var ranker = new FoldInRanker(log.Catalog, new(items, constants), PopularShares());
        string?[] notes =
        [
            log.LearnsHeldOut ? "after it was scored, the model was trained on the held-out interactions too" : null,
            initial?.Describe(Counts.Popularity),
        ];
        Dictionary<ScorePurpose, TaskScore> scores = [];
        foreach (bool isTest in Splits)
        {
            var split = new RankingScore(log, shard, isTest) { Notes = notes };
            bool isMain = isTest == Splits[0];
            scores[isMain ? ScorePurpose.Test : ScorePurpose.Validation] = split.Of(ranker, running);
            if (isMain && initial is not null) scores[ScorePurpose.Initial] = split.Of(initial.Ranker, running);
        }

        return scores;
    }
}
