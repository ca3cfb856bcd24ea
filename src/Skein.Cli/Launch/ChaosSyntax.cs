using System.CommandLine;
using Skein.Collectives.Chaos;
using Skein.Collectives.Rendezvous;

namespace Skein.Cli.Launch;

/// <summary>The options of commands that start ranks, by which these have something go wrong.</summary>
internal static class ChaosSyntax
{
    private static readonly Option<string?> Chaos = NewOption.Text(
        "--chaos", "FAULTS", "Faults to inject, for example \"kill:every=30s; slow:rank=1,factor=3\"");

    private static readonly Option<long?> Seed = NewOption.Number<long?>(
        "--chaos-seed", "N", "Random seed for the times and ranks of injected faults [default: the value of --seed]");

    public static IReadOnlyList<Option> All { get; } = [Chaos, Seed];

    /// <summary>Returns what was asked for; null for nothing.</summary>
    /// <param name="parsed">The command line.</param>
    /// <param name="ranks">The number of the job's ranks.</param>
    /// <exception cref="FormatException">It is no fault; says what to write.</exception>
    public static FaultPlan? Read(ParseResult parsed, int ranks)
    {
        if (parsed.GetValue(Chaos) is not { } text)
        {
            return parsed.IsWritten(Seed)
                ? throw new UsageException($"{Seed.Name} needs {Chaos.Name}, which specifies the faults to inject")
                : null;
        }

        if (LauncherEnvironment.HasRank() && Environment.GetEnvironmentVariable(InjectedFaults.Variable) is null)
        {
            throw new UsageException($"{Chaos.Name} must be passed to the launcher (skein launch), not to an individual rank");
        }

        return FaultPlan.Parse(text, parsed.GetValue(Seed) ?? parsed.GetValue(CommonOptions.Seed), ranks);
    }
}
