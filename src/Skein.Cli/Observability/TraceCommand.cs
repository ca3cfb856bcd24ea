using System.CommandLine;
using Skein.Cli.Checkpoints;
using Skein.Hosting.Observability.Traces;

namespace Skein.Cli.Observability;

/// <summary>Makes <c>skein trace</c>: what the traced steps of runs went to.</summary>
internal static class TraceCommand
{
    private const int ModulesShown = 10;
    private const int PartsShown = 6;

    private static readonly Argument<string> Other =
        new("OTHER") { Description = "Run directory or URL (s3://, az://) to compare against" };

    public static Command Create() => new("trace", "Summarize and compare runs recorded with --trace")
    {
        NewCommand.Of(
            "summary", "Break down step time by phase and show the critical path", [RunArgument.Run, CheckpointPlace.Endpoint],
            static parsed => Summarize(parsed, RunArgument.Read(parsed))),
        NewCommand.Of(
            "diff", "Show which phases are faster or slower in another run", [RunArgument.Run, Other, CheckpointPlace.Endpoint],
            static parsed => Compare(parsed, RunArgument.Read(parsed), RunArgument.Open(parsed, parsed.GetRequiredValue(Other)))),
    };

    private static int Summarize(ParseResult parsed, string directory)
    {
        TraceSummary summary = TraceSummary.Of(directory);
        // A launcher that was killed has not put the ranks' traces together.
        if (!File.Exists(Path.Combine(directory, ChromeTrace.FileName))) ChromeTrace.Write(directory);
        return parsed.Print(summary, Lines(summary));
    }

    private static int Compare(ParseResult parsed, string directory, string other)
    {
        IReadOnlyList<TraceChange> changes = TraceChange.Between(TraceSummary.Of(directory), TraceSummary.Of(other));
        return parsed.Print(new { Changes = changes }, Printing.Columns(
        [
            ["a step", directory, other, ""],
            .. changes.Select(static change => (string[])
            [
                change.Rank is { } rank ? $"{change.What} on rank {rank}" : change.What, Time(change.Before), Time(change.After),
                change.Before > 0 ? $"{(change.After / change.Before) - 1:+0%;-0%}" : "new",
            ]),
        ]));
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
                Time(rank.Optimizer), Time(rank.Checkpoint), Time(rank.Other), Time(rank.Collectives), $"{rank.Overlap:0%}",
            ]),
        ];
        foreach (string line in Printing.Columns(ranks)) yield return line;
        yield return "";
        yield return "critical path: " + string.Join(
            ", ", summary.CriticalPath.Take(PartsShown).Select(static part =>
                $"{part.Share:0%} {part.Phase}{(part.Rank is { } rank ? $" of rank {rank}" : "")}"));
        foreach (RankSummary rank in summary.Ranks.Skip(1)) yield return Clock(rank, summary.Ranks[0].Rank);
        if (summary.Modules.Count == 0) yield break;
        yield return "";
        string[][] modules =
        [
            ["module", "forward", "backward"],
            .. summary.Modules.Take(ModulesShown)
                .Select(static module => (string[])[module.Name, Time(module.Forward), Time(module.Backward)]),
        ];
        foreach (string line in Printing.Columns(modules)) yield return line;
        if (summary.Modules.Count > ModulesShown) yield return $"and {summary.Modules.Count - ModulesShown} more; use --json to see all";
    }

    private static string Clock(RankSummary rank, int first) => rank is { ClockLeast: { } min, ClockMost: { } max }
        ? $"the clock of rank {rank.Rank} is {min * 1e6:0.0} to {max * 1e6:0.0} µs behind that of rank {first}"
        : $"the clock offset of rank {rank.Rank} is unknown";

    private static string Time(double seconds) => seconds < 1e-3 ? $"{seconds * 1e6:0} µs" : $"{seconds * 1e3:0.00} ms";
}
