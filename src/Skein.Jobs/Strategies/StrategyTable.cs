namespace Skein.Jobs;

/// <summary>Lists all strategies of <c>skein train</c>, and says which option goes with which of them.</summary>
internal static class StrategyTable
{
    private const string Federated = "federated";

    public static IReadOnlyList<StrategyKind> All { get; } =
    [
        SingleTraining.Kind,
        DataParallelTraining.Kind,
        .. MeshTraining.Kinds,
        LocalSgdTraining.Kind,
        GossipTraining.Kind,
        ServerTraining.Kind,
        new(Federated, ["--partition", "--compression"], static (_, asked) => asked),
    ];

    // The error for a flag that the strategy does not accept; null tolerates it. Other flags get a list of strategies.
    private static readonly Dictionary<string, Func<JobSpec, TrainOptions, StrategyKind, string?>> Refusals = new()
    {
        // These have no effect on strategies that do not use them.
        ["--transport"] = static (_, _, _) => null,
        ["--algorithm"] = static (_, _, _) => null,
        ["--bucket-mib"] = static (_, _, _) => null,
        ["--precision"] = static (_, asked, strategy) => asked.Precision == "fp32"
            ? null
            : $"--precision is {asked.Precision}, which --strategy {strategy.Name} does not support: use fp32",
        ["--compression"] = static (_, asked, strategy) => asked.Compression is not { Rules: var rules }
            ? null
            : $"--compression is {rules}, which needs --strategy {TakersOf("--compression")}, not {strategy.Name}",
        ["--elastic"] = static (_, asked, strategy) => ElasticSettings.Refusal(asked.Elastic, strategy.Name),
        ["--restarts"] = static (spec, _, _) => GossipTraining.RestartsNeedPush(spec),
    };

    /// <summary>The options that are not for any training, each once.</summary>
    public static IEnumerable<string> Options => All.SelectMany(static strategy => strategy.Options).Distinct();

    /// <exception cref="UsageException">There is none of that name.</exception>
    public static StrategyKind Find(string name)
    {
        if (IsFederated(name)) name = Federated;
        Usage.OneOf("strategy", name, All.Select(static strategy => strategy.Name));
        return All.First(strategy => strategy.Name == name);
    }

    /// <summary>Returns whether this is the federated strategy, perhaps with an algorithm after a colon.</summary>
    public static bool IsFederated(string? name) => name?.Split(':')[0] == Federated;

    /// <summary>Checks that what was written goes with the strategy.</summary>
    /// <exception cref="UsageException">An option needs another one.</exception>
    public static void Check(JobSpec spec, TrainOptions asked, StrategyKind strategy)
    {
        if (strategy.Name != Federated && spec.Federated?.Keys.FirstOrDefault() is { } name)
        {
            throw new UsageException($"--{name} needs --strategy {Federated}");
        }

        foreach (string option in Options.Except(strategy.Options).Where(spec.Has))
        {
            string? refusal = strategy.Needs.TryGetValue(option, out string? needed) ? $"{option} needs {needed}"
                : Refusals.TryGetValue(option, out var refuse) ? refuse(spec, asked, strategy)
                : $"{option} needs --strategy {TakersOf(option)}";
            if (refusal is not null) throw new UsageException(refusal);
        }
    }

    /// <summary>The names of the strategies that take an option, in a sentence.</summary>
    public static string TakersOf(string option) =>
        Either([.. All.Where(strategy => strategy.Options.Contains(option)).Select(static strategy => strategy.Name)]);

    private static string Either(string[] names) =>
        names.Length == 1 ? names[0] : $"{string.Join(", ", names[..^1])} or {names[^1]}";
}
