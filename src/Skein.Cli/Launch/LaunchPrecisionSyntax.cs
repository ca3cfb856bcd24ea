using System.CommandLine;
using Skein.Core;
using Skein.Hosting.Launching;
using Skein.Jobs.Resolving;
using Skein.Training.Strategies;

namespace Skein.Cli.Launch;

/// <summary>The <c>--precision</c> of <c>skein launch</c>, which reaches the program as a variable.</summary>
internal static class LaunchPrecisionSyntax
{
    private const string Mixed = PrecisionSettings.MixedBFloat16, Scaled = PrecisionSettings.MixedFloat16;

    public static Option<string?> Option { get; } = NewOption.Text(
        "--precision", "P", "Precision of the program's Trainer or DistributedLoop: fp32, bf16-mixed or fp16-mixed [default: fp32]");

    /// <summary>Adds the option's variable, if the option is given.</summary>
    /// <param name="parsed">The command line.</param>
    /// <param name="variables">The variables for the ranks.</param>
    /// <param name="obstacle">The option that rules out loss scaling; null if there is none.</param>
    /// <exception cref="UsageException">The precision is unknown, or cannot serve this job.</exception>
    public static void AddVariable(ParseResult parsed, Dictionary<string, string> variables, string? obstacle)
    {
        if (parsed.GetValue(Option) is not { } given) return;
        if (given == "bf16")
        {
            throw new UsageException(
                $"{Option.Name} bf16 converts the weights and the inputs, which belong to the program: use {Mixed}, or convert both in "
                + "the program");
        }

        string name = Usage.OneOf(Option.Name, given, [PrecisionSettings.Float32, Mixed, Scaled]);
        if (name == Scaled && obstacle is not null) throw PrecisionSettings.RefuseLossScaling(obstacle);
        variables[LaunchedStrategy.PrecisionVariable] = name;
    }

    /// <summary>Warns if no rank of a finished launch has read the option.</summary>
    public static void WarnIfUnused(IReadOnlyDictionary<string, string> variables, LaunchOutcome outcome)
    {
        if (!variables.ContainsKey(LaunchedStrategy.PrecisionVariable)) return;
        if (outcome.Events.Values.Any(static events => events.FindText(WorkerEventKind.PrecisionRead) is not null)) return;
        Messages.Report($"{Option.Name} had no effect: it applies only to a Trainer or a DistributedLoop, and the program has run none");
    }
}
