namespace Skein.Jobs;

// The options of --model trees and --model auto.
public sealed partial record JobSpec
{
    /// <summary>Precedes the name of a tree option in <see cref="With"/> and in a search space.</summary>
    internal const string TreeOptionPrefix = "tree-option.";

    /// <summary>The most rounds of boosting, 1 or more; early stopping may keep fewer. Default: 1,000, or 100 without it.</summary>
    [JobOption(
        HelpGroup.Trees, Effect.Limit, "--trees", "N",
        "Maximum number of boosting rounds; early stopping may keep fewer [default: 1000; 100 without early stopping]", AtLeast = 1,
        For = StrategySet.All)]
    public int? Trees { get; init; }

    /// <summary>LightGBM's parameters, each as <c>KEY=VALUE</c>; a later one wins.</summary>
    [JobOption(
        HelpGroup.Trees, Effect.Training, "--tree-option", "KEY=VALUE", "A parameter of LightGBM, such as num_leaves=63; repeatable",
        For = StrategySet.All)]
    public IReadOnlyList<string>? TreeOptions { get; init; }

    /// <summary>The time that the model <c>auto</c> may take to read and train, such as <c>90s</c>, <c>10m</c> or <c>2h</c>.</summary>
    [JobOption(
        HelpGroup.Trees, Effect.Training, "--time-limit", "DURATION",
        "Time that --model auto may take to read and train, such as 90s or 10m [default: none]", IsAdjustable = true)]
    public string? TimeLimit { get; init; }

    internal static bool NamesTreeOption(string name) => name.Replace('_', '-').StartsWith(TreeOptionPrefix, StringComparison.Ordinal);
}
