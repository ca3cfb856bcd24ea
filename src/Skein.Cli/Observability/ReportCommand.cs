using System.CommandLine;
using Skein.Cli.Checkpoints;
using Skein.Hosting.Observability;

namespace Skein.Cli.Observability;

/// <summary>Runs <c>skein report</c>: a run in one file that can be mailed.</summary>
internal static class ReportCommand
{
    private static readonly Option<string> Output = NewOption.WithDefault("--output", "FILE", "HTML file to write", "report.html");

    public static Command Create() => NewCommand.Of(
        "report", "Save a run's dashboard as a self-contained HTML file", [RunArgument.Run, Output, CheckpointPlace.Endpoint], Write);

    private static int Write(ParseResult parsed)
    {
        string output = parsed.GetRequiredValue(Output);
        RunReport.Write(RunArgument.Read(parsed), output);
        Console.WriteLine(output);
        return ExitCodes.Done;
    }
}
