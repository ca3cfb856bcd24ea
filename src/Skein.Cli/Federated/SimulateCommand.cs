using System.CommandLine;
using Skein.Cli.Train;
using Skein.Jobs.Specification;

namespace Skein.Cli.Federated;

/// <summary><c>skein federated simulate</c>: the long form of <c>skein train --strategy federated</c>.</summary>
internal static class SimulateCommand
{
    private static readonly Argument<string?> Data = new("DATA")
    {
        Description = "A table or images to split across the clients, or the name of a workload",
        Arity = ArgumentArity.ZeroOrOne,
    };

    public static Command Create() => NewCommand.Of(
        "simulate", "Simulate federated training in one process", [Data, .. FederatedSyntax.Flags(StrategySet.Simulation)],
        static (parsed, cancellationToken) => TrainCommand.RunAsync(Read(parsed), parsed, cancellationToken));

    internal static JobSpec Read(ParseResult parsed)
    {
        JobSpec spec = FederatedSyntax.Read(parsed);
        if (parsed.GetValue(Data) is not { } data) return spec;
        return spec.Workload is null
            ? spec with { Workload = data }
            : throw new UsageException($"pass either {data} or --workload, not both");
    }
}
