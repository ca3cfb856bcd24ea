using Skein.Workloads.Scheduling;
using Skein.Workloads.Tables;
using Skein.Workloads.Tables.Streaming;
using Skein.Workloads.Trees;

namespace Skein.Workloads.Blending;

/// <summary>
/// Boosted trees. Shallow ones suit noisy targets; deep ones, randomized as in a random forest, suit targets that depend on fine detail.
/// </summary>
internal sealed class TreeCandidate(bool isDeep) : Candidate(isDeep ? "deep-trees" : "trees", cost: 3)
{
    private const int Patience = 25, MaxRounds = 1000;
    private const int MaxClasses = 100, MaxDeepClasses = 30;

    // A fold of many classes, each with a tree in every round, has fewer and larger steps.
    private const int MaxFoldTrees = 2000, FewestRounds = 100;
    private const double FoldRate = 0.08, MinRateTimesRounds = 20;

    private Boosting? Settings { get; init; }

    public override string? WhyNot(TablePreprocessor preprocessor) =>
        preprocessor.Target.Width > (isDeep ? MaxDeepClasses : MaxClasses) ? "each of the many classes would need trees of its own"
        : isDeep && TableModels.HasOnlyTokens(preprocessor) ? "all columns are text or sequences"
        : null;

    public override Candidate Resolve(ResolvedGroup resolved, TablePreprocessor preprocessor, FitSize size)
    {
        Boosting usual = ChooseDefaults(preprocessor.Target, size);
        var settings = new Boosting(
            resolved.Choose($"{Name}-rounds", usual.Rounds), resolved.ChooseList($"{Name}-options", usual.Options),
            resolved.Choose($"{Name}-patience", usual.Patience));
        if (settings.Rounds == 0) throw new ArgumentException($"'resolved' has {Name}-rounds=0: it must be at least 1");
        settings.Parse(seed: 0).Check(preprocessor.Target, features: null);
        return new TreeCandidate(isDeep) { Settings = settings };
    }

    public override nn.Module<Tensor, Tensor> Create(TablePreprocessor preprocessor) => new TreeModel(preprocessor);

    public override void Inherit(nn.Module model, TablePreprocessor preprocessor, nn.Module earlier, TablePreprocessor kept) =>
        ((TreeModel)model).Content = ((TreeModel)model).Inherit((TreeModel)earlier);

    public override void Fit(nn.Module<Tensor, Tensor> model, MemberFit fit)
    {
        bool isFold = fit.Group is null, isClassification = fit.Preprocessor.Target.IsClassification;
        TreeSettings settings = Settings!.Parse(fit.Seed);
        FitTeams? team = fit.Group is null ? null : FitTeams.Whole(fit.Group);
        using var learner = new TreeLearner((TreeModel)model, fit.Training, fit.Validation, settings, team, saved: null);

        // Averaging the folds removes much of the variance that makes one model overfit, so their mean gains from further rounds.
        bool overshoots = isFold && isDeep && isClassification;
        for (int round = 1; !learner.IsFinished; round++)
        {
            learner.Step();
            long best = learner.KeptSteps!.Value;
            if (fit.TimeUsed() >= 1 || round >= best + (overshoots ? Math.Clamp(best / 2, 12, 50) : Settings.Patience)) break;
        }

        if (overshoots) learner.KeepAll();
    }

    public override MemoryNeed EstimateMemory(EncodedTable table, MemoryUse use)
    {
        var footprint = new TreeFootprint(table.Preprocessor, table.DistinctValues, table.TrainingRows, ChooseSettings(table))
        {
            IsSerial = MayFold(table),
        };
        return footprint.Estimate(use);
    }

    public override double EstimateOnnxBytes(EncodedTable table)
    {
        TreeSettings settings = ChooseSettings(table);
        double trees = settings.MaxRounds(stopsEarly: true) * TreeModel.CountScores(table.Preprocessor.Target);
        return TreeSizes.EstimateMax(trees, new(table.Preprocessor), settings, table.TrainingRows).OnnxBytes;
    }

    /// <summary>Estimates the cost of its one fit to a large table.</summary>
    public FitCost MeasureCost(TablePreprocessor preprocessor, Dataset<(Tensor Features, Tensor Labels)> rows) =>
        TreeCost.Measure(preprocessor, rows, TreeSettings.Parse(MaxRounds, LargeOptions(rows.Count), seed: 0));

    // On few rows, searching the bins takes most of a tree's time. The loss of well separated classes would creep down to the last round.
    private static string[] ManyClassOptions(int rounds) =>
    [
        FormattableString.Invariant($"learning_rate={Math.Max(FoldRate, MinRateTimesRounds / rounds):0.###}"), "max_bin=63",
        "early_stopping_min_delta=0.001",
    ];

    private static bool MayFold(EncodedTable table) => BlendSplits.MayFold(table.TrainingRows, table.Preprocessor.Width);

    private TreeSettings ChooseSettings(EncodedTable table) =>
        ChooseDefaults(table.Preprocessor.Target, new(table.TrainingRows, MayFold(table))).Parse(seed: 0);

    private Boosting ChooseDefaults(Target target, FitSize size)
    {
        (int rows, bool isFold) = size;
        int scores = TreeModel.CountScores(target);
        int rounds = isFold ? Math.Clamp(MaxFoldTrees / scores, FewestRounds, MaxRounds) : MaxRounds;
        IEnumerable<string> options = isFold ? FoldOptions(rows, target.IsClassification) : LargeOptions(rows);
        if (isFold && scores > 1) options = options.Concat(ManyClassOptions(rounds));

        // Only a parameter's last value counts, so a user who edited an earlier one in the stored list would change nothing.
        IEnumerable<string> effective = options.GroupBy(static option => option.Split('=')[0]).Select(static values => values.Last());
        return new(rounds, [.. effective], Patience);
    }

    private string[] FoldOptions(int rows, bool isClassification)
    {
        string[] own = (isDeep, isClassification) switch
        {
            (false, _) =>
            [
                "learning_rate=0.08", $"num_leaves={Math.Clamp(rows / 250, 8, 31)}", $"min_data_in_leaf={Math.Clamp(rows / 20, 1, 5)}",
                "lambda_l2=1", "feature_fraction_bynode=0.5", $"bagging_fraction={(rows < 50 ? "1" : "0.7")}", "bagging_freq=1",
            ],
            (true, true) => ["learning_rate=0.08", "num_leaves=128", "min_data_in_leaf=2", "lambda_l2=0.5", "feature_fraction_bynode=0.3"],
            (true, false) =>
            [
                "learning_rate=0.1", "num_leaves=48", "min_data_in_leaf=2", "lambda_l2=1", "feature_fraction_bynode=0.8",
                "extra_trees=true",
            ],
        };
        return [.. own, "min_data_per_group=10", "min_data_in_bin=1"];
    }

    // Only options that give the same trees on any number of ranks. Without other folds to average with, the steps must be smaller.
    private List<string> LargeOptions(int rows)
    {
        List<string> options =
        [
            $"learning_rate={(rows < 100_000 ? "0.05" : "0.1")}", "lambda_l2=1", $"feature_fraction_bynode={(isDeep ? "0.5" : "1")}",
            $"num_leaves={(isDeep ? Math.Clamp(rows / 100, 31, 255) : Math.Clamp(rows / 250, 8, 31))}",
        ];
        // The small leaves of deep trees cost more for their bins than for their rows, in time and in traffic.
        if (isDeep) options.Add("max_bin=63");
        return options;
    }

    /// <summary>The most rounds, LightGBM's parameters, and the rounds without a better validation loss that end a fit.</summary>
    private sealed record Boosting(int Rounds, string[] Options, int Patience)
    {
        // The candidate stops the learner itself.
        public TreeSettings Parse(long seed) =>
            TreeSettings.Parse(Rounds, [.. Options, $"early_stopping_round={Math.Max(Rounds, MaxRounds)}"], seed);
    }
}
