using System.Globalization;

namespace Skein.Workloads.Trees;

/// <summary>The checked <c>--trees</c> and <c>--tree-option</c> of a job. It needs no native library. Immutable.</summary>
/// <remarks>
/// Some defaults differ from LightGBM's. <c>early_stopping_round</c> is 30, on a tenth of the training rows, and is off if that would be
/// fewer than 30 rows. <c>min_data_in_leaf</c> is 1. <c>min_sum_hessian_in_leaf</c> is 20 for regression and 1 for classification, and
/// lower for fewer than 400 rows. <c>min_data_per_group</c> and <c>cat_smooth</c> are at most a twentieth of the number of rows, except in
/// a forecast. The number of workers does not change the trees, unless the job uses bagging, class weights or a non-default objective.
/// </remarks>
internal sealed class TreeSettings
{
    // LightGBM's own defaults.
    private const double DefaultRate = 0.1;
    private const int DefaultLeaves = 31, DefaultBins = 255, DefaultRowsInBin = 3, DefaultCategoriesInSplit = 32;
    private const int DefaultRowsInGroup = 100, DefaultCategorySmoothing = 10;

    // What sites and blends use unless an option says otherwise, so these stay. Resolve and ChooseFederatedDefaults have the defaults.
    private static readonly (int Rounds, int RoundsWithoutStopping, int Patience) FixedLimits = (1000, 100, 30);

    private readonly int? rounds;
    private readonly long seed;
    private readonly Dictionary<TreeOption, string> given;

    // Notes on values that were replaced or inherited.
    private readonly List<Notice> origins;

    private TreeSettings(int? rounds, Dictionary<TreeOption, string> given, long seed, List<Notice> origins)
    {
        (this.rounds, this.given, this.seed, this.origins) = (rounds, given, seed, origins);
        CheckPairs();
    }

    /// <summary>Whether the rows that a split of categories needs shrink with a small table.</summary>
    private bool ScalesCategoryLimits { get; init; }

    /// <summary>The defaults that decide when boosting ends.</summary>
    private (int Rounds, int RoundsWithoutStopping, int Patience) Limits { get; init; } = FixedLimits;

    /// <summary>Whether an option asks for early stopping, which a small table otherwise goes without.</summary>
    public bool AsksToStop => (Text("early_stopping_round") ?? Text("early_stopping_min_delta")) is not null;

    /// <summary>The number of rounds without a better validation loss after which training stops; 0 or less never stops.</summary>
    public int Patience => (int)(Number("early_stopping_round") ?? Limits.Patience);

    /// <summary>The amount by which the validation loss must fall to count as better.</summary>
    public double MinImprovement => Number("early_stopping_min_delta") ?? 0;

    /// <summary>The learning rate, in multiples of LightGBM's default.</summary>
    public double RelativeRate => (Number("learning_rate") / DefaultRate) ?? 1;

    /// <summary>The number of threads of each rank; null for LibTorch's.</summary>
    public int? Threads => Number("num_threads") is > 0 and var threads ? (int)threads : null;

    /// <summary>Whether an option chooses between row-wise and column-wise histograms.</summary>
    public bool ChoosesLayout => (Text("force_row_wise") ?? Text("force_col_wise")) is not null;

    /// <summary>The number of rows from which the bins are derived; null for the default.</summary>
    public int? SampleRows => (int?)Number("bin_construct_sample_cnt");

    /// <summary>The most leaves that a tree can have.</summary>
    public int Leaves
    {
        get
        {
            double ofDepth = Number("max_depth") is > 0 and var depth ? Math.Pow(2, depth) : double.PositiveInfinity;
            return (int)Math.Min(Number("num_leaves") ?? DefaultLeaves, ofDepth);
        }
    }

    /// <summary>The most bins of a number.</summary>
    public double MaxBins => Number("max_bin") ?? DefaultBins;

    /// <summary>The fewest sampled rows in a bin.</summary>
    public double FewestRowsInBin => Number("min_data_in_bin") ?? DefaultRowsInBin;

    /// <summary>The most categories that a split sends to the left.</summary>
    public double MaxCategoriesInSplit => Number("max_cat_threshold") ?? DefaultCategoriesInSplit;

    /// <summary>The least share of any class's rows that bagging or GOSS draws for a tree; 1 without them.</summary>
    public double DrawnShare => Text("data_sample_strategy") == "goss"
        ? (Number("top_rate") ?? 0.2) + (Number("other_rate") ?? 0.1)
        : given.Keys.Where(static option => option.IsBaggingFraction).Min(option => Number(option.Name)) ?? 1;

    /// <summary>Whether LightGBM computes the gradients, because the objective is not one of <see cref="TreeLoss"/>.</summary>
    public bool UsesOwnObjective => Changed.Any(static option => option.Effect == OptionEffect.Objective);

    /// <summary>The given options that change the loss, such as <c>objective=huber alpha=2</c>; empty if there are none.</summary>
    public string LossOptions => string.Join(' ', Changed
        .Where(static option => option.Name == "objective" || option.Objectives is not null)
        .Select(option => $"{option.Name}={given[option]}")
        .Order(StringComparer.Ordinal));

    /// <summary>Whether the trees are the same on any number of ranks.</summary>
    public bool IsInvariant => !Changed.Any(static option => option.Effect is OptionEffect.Objective or OptionEffect.PerRank);

    /// <summary>An option for which LightGBM draws random numbers, as <c>KEY=VALUE</c>; or null.</summary>
    public string? RandomOption => Changed
        .Where(static option => option.Effect is OptionEffect.PerRun or OptionEffect.PerRank || option.IsBaggingFraction)
        .Select(option => $"{option.Name}={given[option]}").FirstOrDefault();

    /// <summary>The option that a federation cannot apply, for example because it needs the median of a leaf; or null.</summary>
    public string? Unsummable => Text("objective") is "regression_l1" or "quantile" or "mape" ? $"objective={Text("objective")}"
        : Text("boost_from_average") == "false" ? "boost_from_average=false"
        : null;

    /// <summary>Says which options are replaced, inherited or without effect, and which give up a guarantee of equal results.</summary>
    public IEnumerable<Notice> Notes =>
        [.. origins, .. NotesOnUnused().Select(static text => new Notice(NoticeCode.UnusedOption, text)), .. NotesOnEquality];

    private IEnumerable<Notice> NotesOnEquality =>
        from option in Changed
        where option.Effect != OptionEffect.None
        select new Notice(NoticeCode.NotReproducible, $"with --tree-option {option.Name}={given[option]}, " + option.Effect switch
        {
            OptionEffect.Distributed => "the trees are the same on any number of workers, but may differ from one LightGBM process's",
            OptionEffect.PerRun => "a run that resumes or changes its workers draws other features than an uninterrupted run",
            OptionEffect.PerRank => "the trees depend on the number of workers, and a resumed run differs from an uninterrupted one",
            _ => "the trees depend on the number of workers, and only one worker gives LightGBM's usual result",
        });

    private IEnumerable<TreeOption> Changed => given.Where(static one => !one.Key.IsNeutral(one.Value)).Select(static one => one.Key);

    /// <param name="rounds">The most rounds to add; null for the default.</param>
    /// <param name="options">LightGBM's parameters, each as <c>KEY=VALUE</c>. A later one wins.</param>
    /// <param name="seed">The default of LightGBM's seed.</param>
    /// <exception cref="ArgumentException">An option is unknown, or its value is invalid.</exception>
    public static TreeSettings Parse(int? rounds, IEnumerable<string> options, long seed)
    {
        Dictionary<TreeOption, string> given = [];
        List<Notice> origins = [];
        foreach (string text in options)
        {
            if (text.Split('=', 2, StringSplitOptions.TrimEntries) is not [{ Length: > 0 } name, { Length: > 0 } value])
            {
                throw new ArgumentException($"--tree-option is '{text}': write KEY=VALUE, as in num_leaves=63");
            }

            var option = TreeOption.Get(name);
            string read = option.Check(value);
            if (given.TryGetValue(option, out string? earlier) && earlier != read)
            {
                origins.Add(
                    NoticeCode.UnusedOption, $"--tree-option {name}={value} replaces the earlier value of {option.Name}, {earlier}");
            }

            given[option] = read;
        }

        return new(rounds, given, seed, origins);
    }

    /// <summary>Returns whether an objective predicts the exponential of the score.</summary>
    public static bool IsExponential(string objective) => objective is "poisson" or "gamma" or "tweedie";

    /// <summary>Returns whether a value of the target is outside the range of an exponential objective.</summary>
    public static bool Refuses(string objective, double value) => objective == "gamma" ? value <= 0 : value < 0;

    /// <summary>Returns the objectives that suit a target; the first is the default.</summary>
    public static string[] ObjectivesOf(Target target) => target.Labels.Count switch
    {
        0 => ["regression", "regression_l1", "huber", "fair", "quantile", "mape", "poisson", "gamma", "tweedie"],
        2 => ["binary"],
        _ => ["multiclass"],
    };

    public static string DefaultObjective(Target target) => ObjectivesOf(target)[0];

    /// <summary>Returns the weight that training gives a positive row, relative to a negative one; null without class weights.</summary>
    /// <param name="imbalance">Returns the number of negative training rows for each positive one.</param>
    public double? PositiveWeight(Func<double> imbalance)
    {
        double weight = (Text("is_unbalance") == "true" ? imbalance() : Number("scale_pos_weight") ?? 1)
            * (Number("pos_bagging_fraction") ?? 1) / (Number("neg_bagging_fraction") ?? 1);
        return weight is > 0 and < double.PositiveInfinity and not 1 ? weight : null;
    }

    /// <summary>Returns the most rounds to add.</summary>
    public int MaxRounds(bool stopsEarly) => rounds ?? (stopsEarly ? Limits.Rounds : Limits.RoundsWithoutStopping);

    /// <summary>Resolves a federation's defaults, and returns those that its sites would not use anyway as options.</summary>
    /// <remarks>
    /// Each leaf costs a round trip, and each bin traffic. On 14 tables of 200 to 7,000 rows, these also scored better than 31 leaves and
    /// 255 bins.
    /// </remarks>
    public (int? Rounds, List<string> Options) ChooseFederatedDefaults(ResolvedGroup resolved)
    {
        List<string> options = [];
        int leaves = resolved.Choose("tree-leaves", 8);
        if (Text("max_depth") is null) AddDefault("num_leaves", leaves, DefaultLeaves);
        AddDefault("max_bin", resolved.Choose("tree-bins", 63), DefaultBins);
        AddDefault("learning_rate", resolved.Choose("tree-rate", DefaultRate), DefaultRate);
        AddDefault("early_stopping_round", resolved.Choose("tree-patience", FixedLimits.Patience), FixedLimits.Patience);
        int max = resolved.Choose("trees", FixedLimits.Rounds);
        return (max == FixedLimits.Rounds ? null : max, options);

        void AddDefault(string name, double value, double ofSites)
        {
            if (value != ofSites && Text(name) is null) options.Add(FormattableString.Invariant($"{name}={value}"));
        }
    }

    /// <summary>Returns the given option that lets a leaf have fewer than so many rows, as <c>KEY=VALUE</c>; null for none.</summary>
    public string? FindSmallLeaves(Target target, int rows)
    {
        // The hessian of a row is 1 in a regression, and at most about 1/4 with classes.
        double rowsOfHessian = (Number("min_sum_hessian_in_leaf") ?? 0) * (target.IsClassification ? 4 : 1);
        if (Math.Max(Number("min_data_in_leaf") ?? 1, rowsOfHessian) >= rows) return null;
        string? name = Array.Find(["min_data_in_leaf", "min_sum_hessian_in_leaf"], name => Text(name) is not null);
        return name is null ? null : $"{name}={Text(name)}";
    }

    public TreeSettings WithRounds(int max) =>
        new(max, given, seed, origins) { ScalesCategoryLimits = ScalesCategoryLimits, Limits = Limits };

    /// <summary>Returns these settings with the defaults that a job has stored, and records the defaults.</summary>
    /// <exception cref="ArgumentException">A stored value is invalid.</exception>
    public TreeSettings Resolve(ResolvedGroup resolved)
    {
        Dictionary<TreeOption, string> all = new(given);
        AddDefault("num_leaves", resolved.Choose("tree-leaves", DefaultLeaves), DefaultLeaves);
        AddDefault("max_bin", resolved.Choose("tree-bins", DefaultBins), DefaultBins);
        AddDefault("learning_rate", resolved.Choose("tree-rate", DefaultRate), DefaultRate);
        int max = resolved.Choose("trees", FixedLimits.Rounds);
        int withoutStopping = resolved.Choose("trees-without-stopping", FixedLimits.RoundsWithoutStopping);
        int patience = resolved.Choose("tree-patience", FixedLimits.Patience);
        return new(rounds, all, seed, origins) { ScalesCategoryLimits = ScalesCategoryLimits, Limits = (max, withoutStopping, patience) };

        // LightGBM's own value stays unset, because a federation and max_depth adapt only unset parameters.
        void AddDefault(string name, double value, double ofLightGbm)
        {
            var option = TreeOption.Get(name);
            if (value != ofLightGbm) all.TryAdd(option, option.Check(value.ToString(CultureInfo.InvariantCulture)));
        }
    }

    /// <summary>Returns these settings with <see cref="ScalesCategoryLimits"/>.</summary>
    public TreeSettings WithScaledCategoryLimits() => new(rounds, given, seed, origins) { ScalesCategoryLimits = true, Limits = Limits };

    /// <summary>Adds the options that further trees must share with those of an initial model, unless the job sets them.</summary>
    /// <param name="parameters">The model's <see cref="TreeText.Parameters"/>.</param>
    /// <exception cref="ArgumentException">The job sets another objective.</exception>
    public TreeSettings Continuing(IEnumerable<string> parameters)
    {
        (Dictionary<TreeOption, string> all, List<Notice> notes) = (new(given), [.. origins]);
        foreach (string[] parts in parameters.Select(static line => line.Trim('[', ']').Split(": ")))
        {
            if (parts is not [var name, var value] || TreeOption.Find(name) is not { IsInherited: true } option) continue;
            if (name == "objective" && Text(name) is { } own && own != value && !(option.IsNeutral(own) && option.IsNeutral(value)))
            {
                throw new ArgumentException($"--tree-option objective={own} contradicts --init-from, whose trees have {value}: remove it");
            }

            if (option.IsNeutral(value) || !all.TryAdd(option, option.Check(value))) continue;
            notes.Add(NoticeCode.InheritedOption, $"--tree-option {name}={value} is kept from the initial model");
        }

        return new(rounds, all, seed, notes) { ScalesCategoryLimits = ScalesCategoryLimits, Limits = Limits };
    }

    public string ObjectiveOf(Target target) => Text("objective") ?? DefaultObjective(target);

    /// <summary>Checks the options against a table, whose features may not be known yet, and returns all notes for the user.</summary>
    /// <exception cref="ArgumentException">An option does not suit the table.</exception>
    public IEnumerable<Notice> Check(Target target, TreeFeatures? features)
    {
        string objective = ObjectiveOf(target);
        if (!ObjectivesOf(target).Contains(objective))
        {
            throw new ArgumentException(
                $"--tree-option objective={objective} does not suit '{target.Name}': use {string.Join(", ", ObjectivesOf(target))}");
        }

        if (Changed.FirstOrDefault(option => option.Objectives?.Contains(objective) == false) is { } unused)
        {
            throw new ArgumentException(
                $"--tree-option {unused.Name} applies to the objective {string.Join(" or ", unused.Objectives!)}, but it is {objective}");
        }

        if (features is null || Text("monotone_constraints")?.Split(',') is not { } signs) return Notes;
        if (signs.Length != features.Count || signs.Zip(features.All).Any(static one => one is (not "0", { Kind: FeatureKind.Category })))
        {
            throw new ArgumentException(
                $"--tree-option monotone_constraints needs {features.Count} values, with 0 for categories, in this order: "
                + string.Join(", ", features.All.Take(40).Select(static feature => feature.Name)));
        }

        // The user may have counted the columns of the file, which have another order.
        IEnumerable<string> constraints = signs.Zip(features.All).Where(static one => one.First != "0")
            .Select(static one => $"{(one.First == "1" ? "rises" : "falls")} with {one.Second.Name}");
        string note = $"--tree-option monotone_constraints lists the columns sorted by name, so the score {string.Join(", ", constraints)}";
        return constraints.Any() ? Notes.Append(new(NoticeCode.ModelChoice, note)) : Notes;
    }

    /// <summary>Returns the parameters that decide the trees. With them, LightGBM in one process grows the same ones.</summary>
    /// <param name="model">The model to fit.</param>
    /// <param name="rows">The number of training rows.</param>
    public OrderedDictionary<string, string> Parameters(TreeModel model, int rows)
    {
        OrderedDictionary<string, string> all = new()
        {
            ["objective"] = ObjectiveOf(model.Target),
            ["num_class"] = $"{model.Scores}",
            ["seed"] = $"{seed & int.MaxValue}",
            ["deterministic"] = "true",
            ["enable_bundle"] = "false",
            // Row-wise histograms need a second copy of the bins.
            [Text("force_row_wise") == "true" || Text("force_col_wise") == "false" ? "force_row_wise" : "force_col_wise"] = "true",
        };
        if (!UsesOwnObjective && Text("min_data_in_leaf") is null)
        {
            // Distributed LightGBM only estimates the rows of a leaf, so the hessian bounds its size: 20 rows of a regression.
            double min = Math.Clamp(rows / 20, 1, 20) * (model.Target.IsClassification ? 0.05 : 1);
            (all["min_data_in_leaf"], all["min_sum_hessian_in_leaf"]) = ("1", min.ToString("0.##", CultureInfo.InvariantCulture));
        }

        if (ScalesCategoryLimits && model.Features.All.Any(static feature => feature.Kind == FeatureKind.Category))
        {
            // LightGBM wants 100 rows on each side of a split of four or more categories, and ignores those with fewer than 10 rows.
            int share = Math.Max(1, rows / 20);
            if (share < DefaultRowsInGroup) all["min_data_per_group"] = $"{share}";
            if (share < DefaultCategorySmoothing) all["cat_smooth"] = $"{share}";
        }

        foreach ((TreeOption option, string value) in given.Where(static one => one.Key.IsPassed)) all[option.Name] = value;
        // LightGBM's distributed learner fails when it estimates that a leaf has no row.
        if (Text("min_data_in_leaf") == "0") all["min_data_in_leaf"] = "1";
        int[] categories =
            [.. model.Features.All.Index().Where(static f => f.Item.Kind == FeatureKind.Category).Select(static f => f.Index)];
        if (categories.Length > 0) all["categorical_feature"] = string.Join(',', categories);
        return all;
    }

    private IEnumerable<string> NotesOnUnused()
    {
        if (Number("bagging_freq") > 0 && !given.Keys.Any(static option => option.IsBaggingFraction))
        {
            yield return "--tree-option bagging_freq has no effect without bagging_fraction";
        }

        if (Patience == 0 && MinImprovement > 0) yield return "--tree-option early_stopping_min_delta has no effect without stopping";
        if (Number("verbosity") >= 0) yield return "--tree-option verbosity has no effect, because LightGBM's own log is not shown";
    }

    // LightGBM would ignore the first option of such a pair, or fail after the data has been read.
    private void CheckPairs()
    {
        bool draws = Changed.Any(static option => option.IsBaggingFraction);
        bool isBagging = Number("bagging_freq") > 0, isGoss = Text("data_sample_strategy") == "goss";
        string? problem = draws && isGoss ? "data_sample_strategy=goss excludes bagging"
            : draws && !isBagging ? "bagging_fraction has no effect without bagging_freq: add bagging_freq=1"
            : !isGoss && (Text("top_rate") ?? Text("other_rate")) is not null ? "top_rate and other_rate need data_sample_strategy=goss"
            : (Number("top_rate") ?? 0.2) + (Number("other_rate") ?? 0.1) > 1 ? "top_rate and other_rate must add up to at most 1"
            : Text("is_unbalance") == "true" && Number("scale_pos_weight") is not (null or 1) ? "is_unbalance excludes scale_pos_weight"
            : null;
        if (problem is not null) throw new ArgumentException($"--tree-option {problem}");
    }

    private string? Text(string name) => given.GetValueOrDefault(TreeOption.Get(name));

    private double? Number(string name) => Text(name) is { } text ? double.Parse(text, CultureInfo.InvariantCulture) : null;
}
