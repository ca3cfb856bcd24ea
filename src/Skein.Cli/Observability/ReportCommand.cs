using System.CommandLine;
using Skein.Cli.Checkpoints;
using Skein.Hosting.Observability.Dashboard;

namespace Skein.Cli.Observability;

/// <summary>Runs <c>skein report</c>: a run in one file that can be mailed.</summary>
internal static class ReportCommand
{
    private static readonly Option<string> Output = NewOption.WithDefault("--output", "FILE", "HTML file to write", "report.html");

    public static Command Create() => NewCommand.Of(
        "report", "Save a run's dashboard as a self-contained HTML file", [RunArgument.Run, Output, CheckpointPlace.Endpoint], Write);

    /// <summary>Writes a report under the name that scripts expect, and renames any file there that is not this run's report.</summary>
    internal static void WriteKeepingOther(string run, string output)
    {
        if (!File.Exists(output) || RunReport.IsReportOf(run, output))
        {
            RunReport.Write(run, output);
            return;
        }

        string stem = Path.ChangeExtension(output, null);
        string kept = Enumerable.InfiniteSequence(1, 1).Select(number => $"{stem}-{number}.html").First(static name => !Path.Exists(name));
        File.Move(output, kept);
        try
        {
            RunReport.Write(run, output);
        }
        catch
        {
            File.Move(kept, output);
            throw;
        }

        Messages.Inform($"renamed the previous {output} to {kept}; --output chooses another file");
    }

    private static int Write(ParseResult parsed)
    {
        string output = parsed.GetRequiredValue(Output);
        OutputGuard.Check(output);
        string run = RunArgument.Read(parsed);
        if (parsed.IsWritten(Output)) RunReport.Write(run, output);
        else WriteKeepingOther(run, output);
        Console.WriteLine(output);
        return ExitCodes.Done;
    }
}
