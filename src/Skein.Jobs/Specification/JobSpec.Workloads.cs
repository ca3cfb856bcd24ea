namespace Skein.Jobs;

// The options of job files and custom workloads.
public sealed partial record JobSpec
{
    /// <summary>Precedes the name of a workload's setting in <see cref="With"/> and in a search space.</summary>
    internal const string SettingPrefix = "set.";

    /// <summary>Values for the workload's <see cref="Workloads.Workload.Settings"/>, each as <c>NAME=VALUE</c>; a later one wins.</summary>
    [JobOption(
        HelpGroup.JobFiles, Effect.Rows | Effect.Model, "--set", "NAME=VALUE",
        "Change a setting that a custom workload declares; repeatable", For = StrategySet.Train)]
    public IReadOnlyList<string>? Set { get; init; }

    /// <summary>
    /// The values that Skein chose for a run or a plan, as <c>NAME=VALUE</c> pairs between commas. They replace the defaults, so that the
    /// job trains the same model with new data or a later version of Skein. Options override them. They have no flag.
    /// </summary>
    [JobOption(
        HelpGroup.JobFiles, Effect.Training, "resolved", "NAME=VALUE", "The defaults that Skein chose for a run; options override them",
        JoinsValues = true, For = StrategySet.Train, IsKeptByRun = true)]
    public string? Resolved { get; init; }
}
