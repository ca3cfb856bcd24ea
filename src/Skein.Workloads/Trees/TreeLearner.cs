using Skein.Workloads.Scheduling;
using Skein.Workloads.Trees.Federated;

namespace Skein.Workloads.Trees;

/// <summary>
/// Fits gradient-boosted trees with LightGBM (Ke et al. 2017), one round in each step, and stops early. The model holds the rounds up to
/// the best one so far.
/// </summary>
/// <remarks>
/// Of a large table, each rank bins the rows that it has encoded. The ranks exchange rows once if their shares are uneven, or if an option
/// such as bagging needs a fair sample on each. LightGBM in one process grows the same trees from the same rows, with two exceptions: it
/// searches categories differently, and it counts a leaf's rows where the distributed learner estimates them, which occasionally changes a
/// classifier's split.
/// </remarks>
internal sealed class TreeLearner : ILearner
{
    // Sums over ranks differ in their last digits, which must not decide whether a round is better.
    private const double Tolerance = 1e-9;

    private readonly TreeModel model;
    private readonly TreeSettings settings;
    private readonly List<Tree> trees;

    // The trees that the model has. Those of the state stay as LightGBM grew them, so that a resume continues from the same scores.
    private readonly List<Tree> published = [];
    private readonly IRoundSource? source;
    private readonly int maxRounds;
    private readonly TreeSizeLimit size;
    private TreeText header;
    private Progress progress;

    /// <summary>Reads this rank's share of the rows. All ranks call it.</summary>
    /// <param name="model">The model to fit. Any trees that it has are kept.</param>
    /// <param name="training">The rows to fit.</param>
    /// <param name="stopping">Other rows, whose loss stops the training; null runs all rounds.</param>
    /// <param name="settings">The options.</param>
    /// <param name="teams">The workers, whose first team grows the trees; null runs LightGBM's serial learner in this process.</param>
    /// <param name="saved">The result of <see cref="Save"/> to resume from, or null.</param>
    /// <param name="sites">In place of teams, the federation of which the rows are one site's.</param>
    /// <param name="bins">The bins of earlier fits on the same rows, or null.</param>
    /// <exception cref="InvalidDataException">The trees so far are too large, or have other features or another objective.</exception>
    public TreeLearner(
        TreeModel model, TreeRows training, TreeRows? stopping, TreeSettings settings, FitTeams? teams, byte[]? saved,
        SiteSums? sites = null, KeptBins? bins = null)
    {
        LightGbm.Load();
        this.model = model;
        this.settings = settings;
        if (settings.Patience <= 0) stopping = null;
        IsOpenEnded = stopping is not null;
        maxRounds = settings.MaxRounds(IsOpenEnded);
        progress = new(model.Rounds, model.Rounds, null, false);
        if (saved is not null) progress = TreeState.Unpack(saved, model);
        trees = [.. model.Content.Trees];
        header = model.Content with
        {
            Objective = settings.ObjectiveOf(model.Target),
            Parameters = [.. settings.Parameters(model, training.PooledCount).Select(static one => $"[{one.Key}: {one.Value}]")],
        };
        if (trees.Count > 0 && header.Objective != model.Content.Objective)
        {
            throw new InvalidDataException(
                $"the trees so far have another objective: pass --tree-option objective={model.Content.Objective} to continue them");
        }

        size = new(model, reports: teams is null || teams.Everyone.Rank == 0);
        if (!IsFinished)
        {
            var plan = new BoosterPlan(model, training, stopping, settings) { Sites = sites, Bins = bins };
            source = teams is { IsWhole: false } ? FirstTeamRounds.Load(plan, teams) : LocalBoosters.Load(plan, teams?.Everyone);
        }

        Publish();
    }

    public bool IsFinished => progress.IsExhausted || Rounds - progress.Inherited >= maxRounds
        || (progress.BestLoss is not null && settings.Patience > 0 && Rounds - progress.Best >= settings.Patience);

    // A round may find no split.
    public bool StopsEarly => true;

    public string? StopCause => progress.IsExhausted ? "the last round could add no split" : null;

    public bool IsOpenEnded { get; }

    public long? PlannedSteps => maxRounds;

    public long? KeptSteps => progress.Best - progress.Inherited;

    public double? ValidationLoss { get; private set; }

    /// <summary>The state of early stopping, and all trees so far. It is valid until the next step.</summary>
    public (Progress Progress, TreeText Text) Current => (progress, header with { Trees = trees });

    private int Rounds => trees.Count / model.Scores;

    /// <summary>Tells the user if the remaining rounds, on so many rows, may outgrow a checkpoint or an ONNX file.</summary>
    public void AnnounceSize(int rows)
    {
        if (IsFinished) return;
        double roundsLeft = maxRounds - (Rounds - progress.Inherited);
        size.Announce(TreeSizes.Measure(trees) + TreeSizes.EstimateMax(roundsLeft * model.Scores, model.Features, settings, rows));
    }

    public double Step()
    {
        BoostingRound round = source!.Grow();
        if (!double.IsFinite(round.Loss)) throw new InvalidOperationException("the trees' loss is NaN or infinite: check the target");
        ValidationLoss = round.StoppingLoss;
        progress = progress with { IsExhausted = round.Text?.Trees.All(static tree => tree.Splits.Count == 0) != false };
        if (round.Text is not { } text) return round.Loss;
        if (!size.TryAdd(text.Trees))
        {
            progress = progress with { IsExhausted = true };
            return round.Loss;
        }

        trees.AddRange(text.Trees);
        header = header with { FeatureInfos = text.FeatureInfos };
        if (round.StoppingError >= progress.BestLoss - settings.MinImprovement - (Tolerance * Math.Abs(progress.BestLoss ?? 0)))
        {
            return round.Loss;
        }

        progress = progress with { Best = Rounds, BestLoss = round.StoppingError };
        Publish();
        return round.Loss;
    }

    /// <summary>Gives the model the rounds after the best one too.</summary>
    public void KeepAll()
    {
        progress = progress with { Best = Rounds };
        Publish();
    }

    public byte[] Save() => TreeState.Pack(progress, Current.Text, model);

    public void Dispose() => source?.Dispose();

    private void Publish()
    {
        List<Tree> added = trees[published.Count..(progress.Best * model.Scores)];
        published.AddRange(added.Select(tree => tree.WithTypicalGaps(model.Features)));
        model.Content = header with { Trees = [.. published] };
    }

    /// <param name="Inherited">The number of rounds that the model had before this run.</param>
    /// <param name="Best">The number of rounds to keep.</param>
    /// <param name="BestLoss">The <see cref="BoostingRound.StoppingError"/> after them.</param>
    /// <param name="IsExhausted">Whether the last round found no split, or had no room.</param>
    internal sealed record Progress(int Inherited, int Best, double? BestLoss, bool IsExhausted);
}
