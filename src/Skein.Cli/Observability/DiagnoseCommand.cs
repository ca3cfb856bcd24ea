using System.CommandLine;
using Skein.Cli.Checkpoints;
using Skein.Core.Runs;
using Skein.Hosting.Observability;
using Skein.Jobs.Settings;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Observability;

/// <summary>Runs <c>skein diagnose</c>: why a run is slow, hangs or has ended.</summary>
internal static class DiagnoseCommand
{
    private const string Inconclusive = "inconclusive: this run could not be judged completely, for the reasons above";

    public static Command Create() => NewCommand.Of(
        "diagnose", "Explain why a run is slow, hung or failed; exits with code 3 if it finds a problem",
        [RunArgument.Run, CheckpointPlace.Endpoint], parsed => Diagnose(parsed, RunArgument.Read(parsed)));

    private static int Diagnose(ParseResult parsed, string directory)
    {
        List<string> notes = [];
        var run = RunRecord.Read(directory, notes.Add);
        if (RunUrl.Of(parsed.GetValue(RunArgument.Run)) is { } url)
        {
            string? endpoint = parsed.GetValue(CheckpointPlace.Endpoint);
            run = run with { Origin = (url, endpoint, () => ListCheckpoints(url, endpoint)) };
        }

        IReadOnlyList<Finding> findings = Diagnosis.Examine(run, notes.Add);
        bool hasQuotedStatus = findings.Any(static finding => finding.Cause == "failed");
        if (!hasQuotedStatus && RunEnding.Read(directory) is { } ending)
        {
            Messages.Inform($"the run has {(ending.IsFailure ? "failed" : "stopped")}: {Notice.Printable(ending.Message ?? "")}");
        }

        if (run.DetailedSince is { } since) Messages.Inform($"checked the loss of every step, and the speed from step {since} on");
        notes.ForEach(Messages.Report);
        string verdict = findings.Count > 0 ? "problems" : notes.Count > 0 ? "inconclusive" : "healthy";
        // Not a note: many healthy runs can never have this check, and would always be inconclusive.
        string[] skipped = run.Gradients.DescribeOmission() is { } omission ? [omission] : [];
        var result = new DiagnoseResult(RunUrl.Show(Path.GetFullPath(directory)), findings, verdict, notes, skipped);
        string[] conclusion = [notes.Count > 0 ? Inconclusive : "no problems found in this run", .. skipped];
        parsed.Print(result, findings.Count > 0 ? Lines(findings).Select(RunUrl.Show) : conclusion);
        return findings.Count == 0 ? 0 : CommandLine.Found;
    }

    private static IReadOnlyList<long> ListCheckpoints(string url, string? endpoint) =>
        Checkpoint.CompletedSteps(CheckpointLocation.Open($"{url}/{RunFiles.CheckpointFolder}", endpoint));

    private static IEnumerable<string> Lines(IReadOnlyList<Finding> findings)
    {
        foreach (Finding finding in findings)
        {
            string cost = finding.CostSeconds is { } seconds ? $" ({seconds:0.0} s{Gain(finding)})" : "";
            yield return $"{finding.Cause}{cost}: {finding.Evidence}";
            yield return $"  {finding.Remedy}";
            foreach (Remedy remedy in finding.Remedies) yield return $"  could save {remedy.ExpectedGain:0%} of the time: {remedy.What}";
        }
    }

    private static string Gain(Finding finding) => finding.ExpectedGain is { } gain ? $", {gain:0%} of the time" : "";
}
