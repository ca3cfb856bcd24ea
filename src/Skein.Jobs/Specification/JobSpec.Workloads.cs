namespace Skein.Jobs;

// The options of a custom workload.
public sealed partial record JobSpec
{
    /// <summary>Precedes the name of a workload's setting in <see cref="With"/> and in a search space.</summary>
    internal const string SettingPrefix = "set.";

    /// <summary>Values for the workload's <see cref="Workloads.Workload.Settings"/>, each as <c>NAME=VALUE</c>; a later one wins.</summary>
    [JobOption(
        HelpGroup.JobFiles, "--set", "NAME=VALUE", "Change a setting that a custom workload declares; repeatable", For = Strategies.Train)]
    public IReadOnlyList<string>? Set { get; init; }
}
