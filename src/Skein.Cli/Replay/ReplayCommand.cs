using System.CommandLine;
using Skein.Cli.Train;
using Skein.Jobs.Replay;

namespace Skein.Cli.Replay;

/// <summary><c>skein replay RUN_DIR</c>: runs a <see cref="JobReplay"/>.</summary>
internal static class ReplayCommand
{
    private static readonly Argument<string> Run = new("RUN_DIR")
    {
        Description = "Run directory, containing config.json and membership.jsonl",
    };

    public static Command Create() => NewCommand.Of(
        "replay", "Replay an elastic run without its failures and reproduce its result bit for bit; a GPU run needs --deterministic", [Run],
        static parsed => (Replay: Read(parsed), Runner: TrainCommand.CreateRunner(parsed)),
        static async (asked, cancellationToken) => (await asked.Replay.RunAsync(asked.Runner, cancellationToken)).ExitCode);

    private static JobReplay Read(ParseResult parsed)
    {
        string run = parsed.GetRequiredValue(Run);
        return new JobReplay(run, parsed.GetValue(CommonOptions.RunDirectory), arguments =>
        {
            ParseResult training = SkeinCommand.Create().Parse(arguments, new ParserConfiguration { ResponseFileTokenReplacer = null });
            return training.Errors is [var error, ..]
                ? throw new UsageException($"the command of {run} is not valid in this version: {error.Message}")
                : TrainSyntax.Read(training);
        });
    }
}
