using System.CommandLine;
using System.Globalization;
using Skein.Cli.Checkpoints;
using Skein.Hosting.Observability;

namespace Skein.Cli.Observability;

/// <summary>Makes <c>skein trace</c>: what the traced steps of runs went to.</summary>
internal static class TraceCommand
{
    private const int ModulesShown = 10;
    private const int PartsShown = 6;

    private static readonly Argument<string> Directory = RunArgument.Create();
    private static readonly Argument<string> Other = new("OTHER") { Description = "Run directory or s3:// URL to compare against" };

    public static Command Create()
    {
        var summary = new Command("summary", "Break down step time by phase and show the critical path")
        {
            Directory, CheckpointPlace.Endpoint,
        };
        summary.SetAction(parsed => Summarize(parsed, RunArgument.Read(parsed, Directory)));
        var diff = new Command("diff", "Show which phases are faster or slower in another run")
        {
            Directory, Other, CheckpointPlace.Endpoint,
        };
        diff.SetAction(parsed => Compare(parsed, RunArgument.Read(parsed, Directory), RunArgument.Read(parsed, Other)));
        return new Command("trace", "Summarize and compare runs recorded with --trace") { summary, diff };
    }

    private static int Summarize(ParseResult parsed, string directory)
    {
        TraceSummary summary = TraceSummary.Of(directory);
        // A launcher that was killed has not put the ranks' traces together.
        if (!File.Exists(Path.Combine(directory, ChromeTrace.FileName))) ChromeTrace.Write(directory);
        CheckpointCommand.Print(parsed, summary, Lines(summary));
        return 0;
    }

    private static int Compare(ParseResult parsed, string directory, string other)
    {
        IReadOnlyList<TraceChange> changes = TraceChange.Between(TraceSummary.Of(directory), TraceSummary.Of(other));
        CheckpointCommand.Print(parsed, new { Changes = changes }, CheckpointCommand.Columns(
        [
            ["a step", directory, other, ""],
            .. changes.Select(static change => (string[])
            [
                change.Rank is { } rank ? $"{change.What} on rank {rank}" : change.What, Time(change.Before), Time(change.After),
                change.Before > 0 ? Text($"{(change.After / change.Before) - 1:+0%;-0%}") : "new",
            ]),
        ]));
        return 0;
    }

    private static IEnumerable<string> Lines(TraceSummary summary)
    {
        yield return $"{summary.Steps} steps, {Time(summary.StepSeconds)} per step";
        yield return "";
        string[][] ranks =
        [
            [
                "a step", "data", "forward", "backward", "communication", "optimizer", "checkpoint", "other", "collectives",
                "overlapped",
            ],
            .. summary.Ranks.Select(static rank => (string[])
            [
                $"rank {rank.Rank}", Time(rank.Data), Time(rank.Forward), Time(rank.Backward), Time(rank.Communication),
                Time(rank.Optimizer), Time(rank.Checkpoint), Time(rank.Other), Time(rank.Collectives), Text($"{rank.Overlap:0%}"),
            ]),
        ];
        foreach (string line in CheckpointCommand.Columns(ranks)) yield return line;
        yield return "";
        yield return "critical path: " + string.Join(
            ", ", summary.CriticalPath.Take(PartsShown).Select(static part =>
                Text($"{part.Share:0%} {part.Phase}{(part.Rank is { } rank ? $" of rank {rank}" : "")}")));
        foreach (RankSummary rank in summary.Ranks.Skip(1)) yield return Clock(rank, summary.Ranks[0].Rank);
        if (summary.Modules.Count == 0) yield break;
        yield return "";
        string[][] modules =
        [
            ["module", "forward", "backward"],
            .. summary.Modules.Take(ModulesShown)
                .Select(static module => (string[])[module.Name, Time(module.Forward), Time(module.Backward)]),
        ];
        foreach (string line in CheckpointCommand.Columns(modules)) yield return line;
        if (summary.Modules.Count > ModulesShown) yield return $"and {summary.Modules.Count - ModulesShown} more; use --json to see all";
    }

    private static string Clock(RankSummary rank, int first) => rank is { ClockLeast: { } least, ClockMost: { } most }
        ? Text($"the clock of rank {rank.Rank} is {least * 1e6:0.0} to {most * 1e6:0.0} µs behind that of rank {first}")
        : $"the clock offset of rank {rank.Rank} is unknown";

    private static string Time(double seconds) => seconds < 1e-3 ? Text($"{seconds * 1e6:0} µs") : Text($"{seconds * 1e3:0.00} ms");

    private static string Text(FormattableString text) => text.ToString(CultureInfo.InvariantCulture);
}
