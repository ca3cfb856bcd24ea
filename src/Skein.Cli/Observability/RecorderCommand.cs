using System.CommandLine;
using Skein.Cli.Checkpoints;
using Skein.Collectives.Recording;
using Skein.Hosting.Observability;

namespace Skein.Cli.Observability;

/// <summary>Runs <c>skein recorder</c>: what every rank did at the end.</summary>
internal static class RecorderCommand
{
    private const int CallsShown = 8;
    private const int RanksShown = 8;

    public static Command Create() => NewCommand.Of(
        "recorder", "Show each rank's most recent collectives side by side, from the flight recorder",
        [RunArgument.Run, CheckpointPlace.Endpoint], parsed => Show(parsed, RunArgument.Read(parsed)));

    private static int Show(ParseResult parsed, string directory)
    {
        IReadOnlyList<FlightRecording> recordings = RunArgument.Recordings(directory, readsEveryCall: parsed.GetValue(CommonOptions.Json));
        IReadOnlyList<OpenCollective> open = OpenCollective.Find(recordings);
        var result = new
        {
            RunDirectory = Path.GetFullPath(directory),
            Ranks = recordings.Select(recording => new
            {
                recording.Rank,
                recording.Host,
                recording.ProcessId,
                recording.Ending,
                recording.IsRunning,
                recording.Alive,
                recording.PauseBegan,
                recording.PauseSeconds,
                recording.Calls,
                recording.Dropped,
                recording.Links,
                Entries = recording.Entries.Select(ToJson),
                Messages = recording.Messages.Select(ToJson),
            }),
            Open = open.Select(collective => new
            {
                Group = collective.Group.Name,
                collective.Sequence,
                collective.IsMismatch,
                Entered = collective.Entered.Keys,
                Missing = collective.Missing.Keys,
                WaitedSeconds = collective.WaitedSeconds(recordings),
                Description = collective.Describe(recordings),
            }),
        };
        return parsed.Print(result, Lines(recordings, open));
    }

    private static object ToJson(RecordedCall call) => new
    {
        call.Number,
        Group = call.Group.Name,
        call.Group.Generation,
        call.Sequence,
        call.Collective,
        call.Description,
        call.Bytes,
        call.Peer,
        call.File,
        call.Line,
        State = NameOf(call.State),
        call.Began,
        call.Ended,
    };

    private static IEnumerable<string> Lines(IReadOnlyList<FlightRecording> recordings, IReadOnlyList<OpenCollective> open)
    {
        FlightRecording[] shown = ChooseShown(recordings, open);
        foreach (FlightRecording recording in shown)
        {
            string dropped = recording.Dropped == 0 ? "" : $", of which the oldest {recording.Dropped:N0} were overwritten";
            yield return $"rank {recording.Rank} on {recording.Host}: {recording.Calls:N0} collectives{dropped}; {recording.Fate}";
            if (recording.Messages is not [.., var last]) continue;
            foreach (RecordedCall message in recording.Messages
                .Where(call => call == last || (call.State != CallState.Done && call.Group.Generation == last.Group.Generation))
                .TakeLast(CallsShown))
            {
                yield return $"  {message.Description} at {message.Site}: {Describe(message)}";
            }
        }

        var rest = recordings.Except(shown).GroupBy(static rank => rank.Fate).OrderBy(static same => same.Count());
        foreach (var same in rest.Take(RanksShown)) yield return $"rank {same.ListRanks()}: {same.Key}";
        foreach (IGrouping<RecordedGroup, RecordedCall> group in Latest(shown))
        {
            yield return "";
            foreach (string line in Table(group.Key, group, shown)) yield return line;
        }

        if (shown.Length < recordings.Count) yield return $"and {recordings.Count - shown.Length} more ranks; use --json to see all";
        if (open.Count > 0) yield return "";
        foreach (OpenCollective collective in open.Take(CallsShown)) yield return collective.Describe(recordings);
        if (open.Count > CallsShown) yield return $"and {Plural.Count(open.Count - CallsShown, "later unfinished collective")}";
    }

    /// <summary>Puts the ranks that others wait for first, and leaves room for some of the waiting ones.</summary>
    private static FlightRecording[] ChooseShown(IReadOnlyList<FlightRecording> recordings, IReadOnlyList<OpenCollective> open)
    {
        if (recordings.Count <= RanksShown) return [.. recordings];
        HashSet<int> missing = [.. open.SelectMany(static collective => collective.Missing.Keys)];
        HashSet<int> waiting = [.. open.SelectMany(static collective => collective.Entered.Keys)];
        var suspects = recordings.Where(rank => missing.Contains(rank.Rank)).OrderBy(rank => waiting.Contains(rank.Rank));
        return [.. suspects.Take(RanksShown / 2).Union(recordings.OrderBy(rank => missing.Contains(rank.Rank))).Take(RanksShown)];
    }

    private static IEnumerable<IGrouping<RecordedGroup, RecordedCall>> Latest(FlightRecording[] recordings)
    {
        RecordedCall[] calls = [.. recordings.SelectMany(static recording => recording.Entries)];
        long last = calls.Select(static call => call.Group.Generation).DefaultIfEmpty().Max();
        return calls.Where(call => call.Group.Generation == last).GroupBy(static call => call.Group);
    }

    private static IEnumerable<string> Table(RecordedGroup group, IEnumerable<RecordedCall> calls, FlightRecording[] recordings)
    {
        FlightRecording[] members = [.. recordings.Where(recording => group.Processes.Contains(recording.Rank))];
        long[] sequences = [.. calls.Select(static call => call.Sequence).Distinct().OrderDescending().Take(CallsShown).Order()];
        var rows = new List<string[]> { (string[])[group.Name, "called at", .. members.Select(static member => $"rank {member.Rank}")] };
        foreach (long sequence in sequences)
        {
            RecordedCall?[] cells =
            [
                .. members.Select(member => member.Entries.FirstOrDefault(call => call.Group.Equals(group) && call.Sequence == sequence)),
            ];
            // Ranks that called something else, or elsewhere, have a line of their own.
            foreach (var same in cells.OfType<RecordedCall>().GroupBy(static call => (call.Description, call.Site)))
            {
                rows.Add([same.Key.Description, same.Key.Site, .. cells.Select(cell => same.Contains(cell) ? Describe(cell!) : "-")]);
            }
        }

        return Printing.Columns(rows);
    }

    private static string Describe(RecordedCall call) => call.State switch
    {
        CallState.Running => "running",
        CallState.Failed when call.Ended is { } ended => $"failed after {Seconds((ended - call.Began) / 1e9)}",
        CallState.Failed => "failed",
        _ => Seconds((call.Ended!.Value - call.Began) / 1e9),
    };

    private static string NameOf(CallState state) => state.ToString().ToLowerInvariant();

    private static string Seconds(double seconds) => seconds switch
    {
        < 1e-3 => $"{seconds * 1e6:0} µs",
        < 1 => $"{seconds * 1e3:0.0} ms",
        _ => $"{seconds:0.0} s",
    };
}
