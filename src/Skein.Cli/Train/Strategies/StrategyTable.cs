using System.CommandLine;
using Skein.Cli.Launch;

namespace Skein.Cli.Train.Strategies;

/// <summary>Lists all strategies of <c>skein train</c>, and says which option goes with which of them.</summary>
internal static class StrategyTable
{
    public static IReadOnlyList<StrategySyntax> All { get; } =
    [
        SingleTraining.Syntax,
        DataParallelTraining.Syntax,
        .. MeshTraining.Syntaxes,
        LocalSgdTraining.Syntax,
        GossipTraining.Syntax,
        ServerTraining.Syntax,
        FederatedTraining.Syntax,
    ];

    // What is said of an option with a strategy that does not take it, null for nothing; of the others, that it needs one that does.
    private static readonly Dictionary<Option, Func<ParseResult, TrainOptions, StrategySyntax, string?>> Refusals = new()
    {
        // Where nobody asks for them they change nothing.
        [SharedOptions.Transport] = static (_, _, _) => null,
        [SharedOptions.Algorithm] = static (_, _, _) => null,
        [SharedOptions.BucketMib] = static (_, _, _) => null,
        [SharedOptions.Precision] = static (_, asked, strategy) => asked.Precision == "fp32"
            ? null
            : $"--precision is {asked.Precision}, which --strategy {strategy.Name} does not support: use fp32",
        [CompressionSyntax.Compression] = static (_, asked, strategy) => asked.Compression is not { Rules: var rules }
            ? null
            : $"--compression is {rules}, which needs --strategy {TakersOf(CompressionSyntax.Compression)}, not {strategy.Name}",
        [ElasticSyntax.Size] = static (_, asked, strategy) => ElasticSyntax.Refusal(asked.Elastic, strategy.Name),
        [GossipTraining.Restarts] = static (parsed, _, _) => GossipTraining.RestartsNeedPush(parsed),
    };

    /// <summary>The options that are not for any training, each once.</summary>
    public static IEnumerable<Option> Options => All.SelectMany(static strategy => strategy.Options).Distinct();

    /// <exception cref="UsageException">There is none of that name.</exception>
    public static StrategySyntax Find(string name)
    {
        if (FederatedTraining.IsNamed(name)) return FederatedTraining.Syntax;
        Usage.OneOf("strategy", name, All.Select(static strategy => strategy.Name));
        return All.First(strategy => strategy.Name == name);
    }

    /// <summary>The names of all strategies, in a sentence.</summary>
    public static string Names => Either([.. All.Select(static strategy => strategy.Name)]);

    /// <summary>Checks that what was written goes with the strategy.</summary>
    /// <exception cref="UsageException">An option needs another one.</exception>
    public static void Check(ParseResult parsed, TrainOptions asked, StrategySyntax strategy)
    {
        foreach (Option option in Options.Except(strategy.Options).Where(parsed.IsWritten))
        {
            string? refusal = strategy.Needs.TryGetValue(option, out string? needed) ? $"{option.Name} needs {needed}"
                : Refusals.TryGetValue(option, out var refuse) ? refuse(parsed, asked, strategy)
                : $"{option.Name} needs --strategy {TakersOf(option)}";
            if (refusal is not null) throw new UsageException(refusal);
        }
    }

    /// <summary>The names of the strategies that take an option, in a sentence.</summary>
    public static string TakersOf(Option option) =>
        Either([.. All.Where(strategy => strategy.Options.Contains(option)).Select(static strategy => strategy.Name)]);

    private static string Either(string[] names) =>
        names.Length == 1 ? names[0] : $"{string.Join(", ", names[..^1])} or {names[^1]}";
}
