namespace Skein.Jobs.Strategies;

/// <summary>Lists all strategies of <c>skein train</c>, and checks a job's options against one.</summary>
internal static class StrategyTable
{
    // It has no workers to configure.
    public static StrategyKind FederatedKind { get; } = new("federated", StrategySet.Simulation, static (_, asked) => asked.Strategy);

    public static IReadOnlyList<StrategyKind> All { get; } =
    [
        SingleTraining.Kind, DataParallelTraining.Kind, AutoTraining.Kind, .. MeshTraining.Kinds, LocalSgdTraining.Kind,
        GossipTraining.Kind, ServerTraining.Kind, FederatedKind,
    ];

    /// <exception cref="UsageException">There is none of that name.</exception>
    public static StrategyKind Find(string name)
    {
        if (IsFederated(name)) return FederatedKind;
        Usage.OneOf("strategy", name, All.Select(static strategy => strategy.Name));
        return All.First(strategy => strategy.Name == name);
    }

    /// <summary>Returns whether this is the federated strategy, perhaps with an algorithm after a colon.</summary>
    public static bool IsFederated(string? name) => name?.Split(':')[0] == FederatedKind.Name;

    /// <summary>Checks every option that is set against its declaration.</summary>
    /// <exception cref="UsageException">The strategy does not accept an option, or a value is invalid.</exception>
    public static void Check(JobSpec spec, StrategyKind strategy)
    {
        if (Unused(spec, strategy).FirstOrDefault(static option => !option.Declared.IsHint) is { } refused)
        {
            throw new UsageException($"{refused.Name} {Refusal(refused, spec, strategy)}");
        }

        spec.Check(JobOption.All);
    }

    /// <summary>Names the options that <see cref="Check"/> has tolerated, once per job.</summary>
    public static void ReportUnused(JobSpec spec, StrategyKind strategy)
    {
        if (!LaunchSettings.SpeaksForJob) return;
        BackendSettings.ReportUnused(spec, strategy);
        CompressionSettings.ReportUnused(spec);
        foreach (JobOption option in Unused(spec, strategy))
        {
            NoticeLog.Raise(NoticeCode.UnusedOption, $"{option.Name} has no effect with --strategy {strategy.Name}");
        }
    }

    /// <summary>Returns the names of the strategies that accept an option, as a phrase.</summary>
    public static string TakersOf(string option)
    {
        string[] names = [.. All.Where(strategy => strategy.Accepts(option)).Select(static strategy => strategy.Name)];
        return names.Length == 1 ? names[0] : $"{string.Join(", ", names[..^1])} or {names[^1]}";
    }

    private static IEnumerable<JobOption> Unused(JobSpec spec, StrategyKind strategy) =>
        JobOption.All.Where(option => !option.IsFor(strategy.Flag) && spec.Has(option) && option.TextIn(spec) != option.Declared.Neutral);

    private static string Refusal(JobOption option, JobSpec spec, StrategyKind strategy)
    {
        if (MeshTraining.Kinds.Contains(strategy) && MeshTraining.Needs.TryGetValue(option.Name, out string? axis)) return $"needs {axis}";
        string takers = TakersOf(option.Name);
        if (option.IsFor(StrategySet.Single)) return $"does not work with --strategy {strategy.Name}: use {takers}";
        if (option.Declared.Neutral is null) return $"needs --strategy {takers}";
        return $"is {option.TextIn(spec)}, which needs --strategy {takers}, not {strategy.Name}";
    }
}
