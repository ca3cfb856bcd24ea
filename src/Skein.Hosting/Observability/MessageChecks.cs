namespace Skein.Hosting.Observability;

/// <summary>Finds a rank that another one waits for in a send or a receive, as in a pipeline or a gossip.</summary>
internal static class MessageChecks
{
    // Stages of a pipeline wait for each other in every step, however long one takes.
    private const double TimesUsual = 5;

    public static Finding? Find(IReadOnlyList<FlightRecording> recordings)
    {
        long generation = recordings.SelectMany(static rank => rank.Entries.Concat(rank.Messages))
            .Select(static call => call.Group.Generation).DefaultIfEmpty().Max();
        Wait[] waits = [.. recordings.SelectMany(rank => WaitsOf(rank, generation))];
        // Who waits too is not the cause, unless they wait in a circle.
        if (waits.MinBy(wait => waits.Any(other => other.Rank == wait.Call.Peer)) is not { } first) return null;
        int peer = first.Call.Peer!.Value;
        string last = recordings.FirstOrDefault(rank => rank.Rank == peer)?.Messages is [.., var call]
            ? $"; the last message of rank {peer} was {call.Description} at {call.Site}"
            : "";
        return new Finding(
            "missing-message",
            $"rank {first.Rank} called {first.Call.Description} at {first.Call.Site}, and waited {first.Seconds:0.0} s{last}",
            $"check rank {peer}: each receive needs a send with the same tag, and the sender must not be blocked waiting for the receiver")
        {
            Rank = peer,
            CostSeconds = first.Seconds,
        };
    }

    private static IEnumerable<Wait> WaitsOf(FlightRecording rank, long generation)
    {
        if (rank.Messages.Count == 0 || rank.Ending == EndChecks.RecorderFarewell) return [];
        // A receive may be open while the rank goes on with other calls.
        long since = rank.Entries.Concat(rank.Messages).Max(static call => call.Began);
        double usual = rank.Messages.Max(static call => call.State == CallState.Done ? (call.Ended!.Value - call.Began) / 1e9 : 0);
        return rank.Messages.Where(call => call is { State: not CallState.Done, Peer: not null } && call.Group.Generation == generation)
            .Select(call => new Wait(rank.Rank, call, ((call.Ended ?? rank.Alive) - since) / 1e9))
            .Where(wait => wait.Seconds >= Math.Max(EndChecks.LongWait, TimesUsual * usual));
    }

    private sealed record Wait(int Rank, RecordedCall Call, double Seconds);
}
