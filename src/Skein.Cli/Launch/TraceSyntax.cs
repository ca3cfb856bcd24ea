using System.CommandLine;
using Skein.Collectives.Recording;
using Skein.Collectives.Rendezvous;

namespace Skein.Cli.Launch;

/// <summary>The option of commands that start ranks, by which these leave a trace.</summary>
internal static class TraceSyntax
{
    public static readonly Option<string?> Trace = new("--trace")
    {
        HelpName = "steps=A..B",
        Description =
            "Record a timeline of every rank in trace.json in the run directory, optionally for a range of steps [default: all steps]",
        Arity = ArgumentArity.ZeroOrOne,
    };

    /// <summary>Returns the steps that were asked for; null for none.</summary>
    /// <exception cref="FormatException">What follows the option names no steps; says what to write.</exception>
    public static TraceSteps? Read(ParseResult parsed)
    {
        if (!parsed.IsWritten(Trace)) return null;
        if (LauncherEnvironment.HasRank() && Environment.GetEnvironmentVariable(TraceLog.Variable) is null)
        {
            throw new UsageException($"{Trace.Name} must be passed to the launcher (skein launch), not to an individual rank");
        }

        return parsed.GetValue(Trace) is { } steps ? TraceSteps.Parse(steps) : TraceSteps.All;
    }
}
