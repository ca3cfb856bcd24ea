using System.Globalization;

namespace Skein.Workloads.Trees;

/// <summary>What an option does to the equality of results, unless it has its neutral value.</summary>
internal enum OptionEffect
{
    /// <summary>The trees equal those of LightGBM in one process.</summary>
    None,

    /// <summary>LightGBM's distributed learner applies it differently, but alike on any number of ranks.</summary>
    Distributed,

    /// <summary>It draws random numbers, whose state no checkpoint can hold.</summary>
    PerRun,

    /// <summary>Each rank applies it to its own rows.</summary>
    PerRank,

    /// <summary>It needs LightGBM's own objective, which each rank initializes from its own rows.</summary>
    Objective,
}

/// <summary>A parameter of LightGBM that <c>--tree-option</c> accepts. LightGBM itself would ignore an unknown one.</summary>
/// <param name="Names">Its name and its aliases, separated by spaces.</param>
/// <param name="Values">Describes the valid values.</param>
/// <param name="Read">Returns a valid value in LightGBM's spelling, or null.</param>
internal sealed record TreeOption(string Names, string Values, Func<string, string?> Read)
{
    private static readonly string[] Binary = ["binary"];

    private static readonly TreeOption[] All =
    [
        Above("learning_rate shrinkage_rate eta", 0),
        Whole("num_leaves num_leaf max_leaves max_leaf max_leaf_nodes", 2, 131_072),
        Whole("max_depth", -1),
        AtLeast("min_sum_hessian_in_leaf min_sum_hessian_per_leaf min_sum_hessian min_hessian min_child_weight", 0),
        Whole("min_data_in_leaf min_data_per_leaf min_data min_child_samples min_samples_leaf", 0).Has(OptionEffect.Distributed, "0 1"),
        AtLeast("lambda_l1 reg_alpha l1_regularization", 0).Has(OptionEffect.Distributed, "0"),
        AtLeast("lambda_l2 reg_lambda lambda l2_regularization", 0).Has(OptionEffect.Distributed, "0"),
        AtLeast("min_gain_to_split min_split_gain", 0).Has(OptionEffect.Distributed, "0"),
        AtLeast("max_delta_step max_tree_output max_leaf_output", 0).Has(OptionEffect.Distributed, "0"),
        AtLeast("path_smooth", 0).Has(OptionEffect.Distributed, "0"),
        Signs("monotone_constraints mc monotone_constraint monotonic_cst") with { Effect = OptionEffect.Distributed },
        Share("feature_fraction sub_feature colsample_bytree").Has(OptionEffect.PerRun, "1"),
        Share("feature_fraction_bynode sub_feature_bynode colsample_bynode").Has(OptionEffect.PerRun, "1"),
        Share("bagging_fraction sub_row subsample bagging").Has(OptionEffect.PerRank, "1"),
        Share("pos_bagging_fraction pos_sub_row pos_subsample pos_bagging").Has(OptionEffect.Objective, "1") with { Objectives = Binary },
        Share("neg_bagging_fraction neg_sub_row neg_subsample neg_bagging").Has(OptionEffect.Objective, "1") with { Objectives = Binary },
        Whole("bagging_freq subsample_freq", 0),
        OneOf("data_sample_strategy", "bagging", "goss").Has(OptionEffect.PerRank, "bagging"),
        Share("top_rate"),
        Share("other_rate"),
        Flag("extra_trees extra_tree").Has(OptionEffect.PerRank, "false"),
        Whole("max_bin max_bins", 2, 65_535),
        Whole("min_data_in_bin", 1),
        Whole("bin_construct_sample_cnt subsample_for_bin", 1),
        Flag("use_missing"),
        Flag("feature_pre_filter"),
        Whole("min_data_per_group", 1),
        Whole("max_cat_threshold", 1, 20_000),
        Whole("max_cat_to_onehot", 1),
        AtLeast("cat_l2", 0),
        AtLeast("cat_smooth", 0),
        OneOf(
            "objective objective_type app application loss", "regression regression_l2 l2 mean_squared_error mse",
            "regression_l1 l1 mean_absolute_error mae", "huber", "fair", "quantile", "mape", "poisson", "gamma", "tweedie", "binary",
            "multiclass softmax").Has(OptionEffect.Objective, "regression binary multiclass"),
        Flag("is_unbalance unbalance unbalanced_sets").Has(OptionEffect.Objective, "false") with { Objectives = Binary },
        Above("scale_pos_weight", 0).Has(OptionEffect.Objective, "1") with { Objectives = Binary },
        Flag("boost_from_average").Has(OptionEffect.Objective, "true"),
        Above("alpha", 0) with { Objectives = ["huber", "quantile"] },
        Above("fair_c", 0) with { Objectives = ["fair"] },
        Above("poisson_max_delta_step", 0) with { Objectives = ["poisson"] },
        Real("tweedie_variance_power", "at least 1 and below 2", static x => x is >= 1 and < 2) with { Objectives = ["tweedie"] },
        OneOf("boosting boosting_type boost", "gbdt gbrt"),
        Whole("seed random_seed random_state", int.MinValue),
        Whole("bagging_seed bagging_fraction_seed", int.MinValue),
        Whole("feature_fraction_seed", int.MinValue),
        Whole("extra_seed", int.MinValue),
        Flag("deterministic"),
        OneOf("enable_bundle is_enable_bundle bundle", "false"),
        Real("histogram_pool_size hist_pool_size", "-1, because the distributed learner keeps every leaf's histogram", static x => x < 0),
        Whole("verbosity verbose", int.MinValue) with { IsPassed = false },
        Whole("early_stopping_round early_stopping_rounds early_stopping n_iter_no_change", 0) with { IsPassed = false },
        AtLeast("early_stopping_min_delta", 0) with { IsPassed = false },
        Whole("num_threads num_thread nthread nthreads n_jobs", -1, 1024) with { IsPassed = false },
        Flag("force_col_wise") with { IsPassed = false },
        Flag("force_row_wise") with { IsPassed = false },
    ];

    private static readonly Dictionary<string, TreeOption> ByName =
        All.SelectMany(static option => option.Names.Split(' '), static (option, name) => (name, option)).ToDictionary();

    public string Name => Names.Split(' ')[0];

    public OptionEffect Effect { get; init; }

    public bool IsWhole { get; init; }

    /// <summary>The objectives that use it; null for all.</summary>
    public string[]? Objectives { get; init; }

    /// <summary>False for an option that Skein applies itself.</summary>
    public bool IsPassed { get; init; } = true;

    /// <summary>Whether it decides what a model predicts, so that further trees must keep it.</summary>
    public bool IsInherited => Name is "objective" or "monotone_constraints" || (Objectives is not null && !IsBaggingFraction);

    public bool IsBaggingFraction => Name.EndsWith("bagging_fraction", StringComparison.Ordinal);

    private string[] Neutral { get; init; } = [];

    /// <summary>Returns the option of a name or an alias, or null.</summary>
    public static TreeOption? Find(string name) => ByName.GetValueOrDefault(name.Replace('-', '_'));

    /// <summary>Returns the option of a name or an alias.</summary>
    /// <exception cref="ArgumentException">There is none.</exception>
    public static TreeOption Get(string name) =>
        Find(name) ?? throw new ArgumentException(name switch
        {
            "num_iterations" or "num_trees" or "num_round" or "num_rounds" or "num_boost_round" or "n_estimators" =>
                $"--tree-option {name} is set by --trees: pass that instead",
            "num_machines" or "tree_learner" or "machines" => $"--tree-option {name} is set by Skein: pass --workers instead",
            "categorical_feature" => $"--tree-option {name} is set by Skein: pass --column NAME:category instead",
            _ => $"--tree-option {name} is unknown or not supported; choose one of: {string.Join(", ", All.Select(static o => o.Name))}",
        });

    /// <summary>Returns a value in LightGBM's spelling.</summary>
    /// <exception cref="ArgumentException">It is invalid.</exception>
    public string Check(string value) =>
        Read(value) ?? throw new ArgumentException($"--tree-option {Name} is {value}: it must be {Values}");

    public bool IsNeutral(string value) => Neutral.Contains(value);

    private static TreeOption Real(string names, string values, Func<double, bool> isValid) => new(names, values, text =>
        double.TryParse(text, NumberStyles.Float, CultureInfo.InvariantCulture, out double number) && double.IsFinite(number)
        && isValid(number) ? number.ToString(CultureInfo.InvariantCulture) : null);

    private static TreeOption Above(string names, int min) => Real(names, $"a number above {min}", x => x > min);

    private static TreeOption AtLeast(string names, int min) => Real(names, $"a number of at least {min}", x => x >= min);

    private static TreeOption Share(string names) => Real(names, "above 0 and at most 1", static x => x is > 0 and <= 1);

    private static TreeOption Whole(string names, int min, int max = int.MaxValue) =>
        Real(names, $"a whole number from {min} to {max}", x => double.IsInteger(x) && x >= min && x <= max) with
        {
            IsWhole = true,
        };

    private static TreeOption Signs(string names) => new(names, "a list of -1, 0 and 1, as in 1,0,-1", static text =>
        text.Split(',').All(static sign => sign is "-1" or "0" or "1") ? text : null);

    private static TreeOption Flag(string names) => OneOf(names, "true", "false");

    // Each choice is followed by its aliases.
    private static TreeOption OneOf(string names, params string[] choices)
    {
        string[][] spellings = Array.ConvertAll(choices, static choice => choice.Split(' '));
        return new(names, string.Join(" or ", spellings.Select(static one => one[0])), text =>
            Array.Find(spellings, one => one.Contains(text, StringComparer.OrdinalIgnoreCase))?[0]);
    }

    private TreeOption Has(OptionEffect effect, string neutral) => this with { Effect = effect, Neutral = neutral.Split(' ') };
}
