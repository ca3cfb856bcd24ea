using System.CommandLine;
using Skein.Cli.Checkpoints;
using Skein.Hosting.Observability;

namespace Skein.Cli.Observability;

/// <summary>Runs <c>skein report</c>: a run in one file that can be mailed.</summary>
internal static class ReportCommand
{
    private static readonly Argument<string> Directory = RunArgument.Create();

    private static readonly Option<string> Output = NewOption.WithDefault("--output", "FILE", "HTML file to write", "report.html");

    public static Command Create()
    {
        var command = new Command("report", "Save a run's dashboard as a self-contained HTML file")
        {
            Directory,
            Output,
            CheckpointPlace.Endpoint,
        };
        command.SetAction(parsed =>
        {
            string output = parsed.GetRequiredValue(Output);
            RunReport.Write(RunArgument.Read(parsed, Directory), output);
            Console.WriteLine(output);
        });
        return command;
    }
}
