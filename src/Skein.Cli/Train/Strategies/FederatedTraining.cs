using System.CommandLine;
using Skein.Cli.Federated;

namespace Skein.Cli.Train.Strategies;

/// <summary><c>--strategy federated</c>, the short form of <c>skein federated simulate</c>: an epoch is a round.</summary>
internal static class FederatedTraining
{
    private const string Federated = "federated", Algorithm = Federated + ":";

    // Declared by others under the same names.
    public static StrategySyntax Syntax { get; } = new(
        Federated, [.. SimulateOptions.Own, GossipTraining.Share, CompressionSyntax.Compression], static (_, asked) => asked);

    /// <summary>Returns whether that is the strategy, perhaps with an algorithm behind a colon.</summary>
    public static bool IsNamed(string? strategy) =>
        strategy == Federated || strategy?.StartsWith(Algorithm, StringComparison.Ordinal) == true;

    /// <summary>Runs the long form of what was typed.</summary>
    /// <exception cref="UsageException">Something was that it does not have.</exception>
    public static Task<int> RunAsync(ParseResult parsed) => CommandLine.RunAsync(SkeinCommand.Create(), [.. Translate(parsed)]);

    /// <summary>Returns the words of the long form.</summary>
    internal static IEnumerable<string> Translate(ParseResult parsed)
    {
        string strategy = parsed.GetValue(TrainSyntax.Strategy)!;
        string[] known = [.. SimulateOptions.All.Concat(CommonOptions.All).Select(static option => option.Name)];
        List<string> words = ["federated", "simulate", "--workload", parsed.GetRequiredValue(TrainSyntax.WorkloadName)];
        if (strategy != Federated) words.AddRange("--strategy", strategy[Algorithm.Length..]);
        foreach (Option option in parsed.CommandResult.Command.Options.Concat(CommonOptions.All).Where(parsed.IsWritten))
        {
            if (option == TrainSyntax.Strategy) continue;
            string name = option == TrainSyntax.Epochs ? "--rounds" : option.Name;
            if (!known.Contains(name))
            {
                throw new UsageException(
                    $"{name} is not supported by --strategy {Federated}: see skein federated simulate --help for the supported options");
            }

            words.Add(name);
            words.AddRange(parsed.GetResult(option)!.Tokens.Select(static token => token.Value));
        }

        return words;
    }
}
