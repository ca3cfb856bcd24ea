namespace Skein.Federated.Server.Grains;

/// <summary>Tracks which clients are available for the next round, and how long to wait for the others. Not thread-safe.</summary>
/// <param name="roundTime">The longest wait for the clients of the first round.</param>
/// <param name="now">The clock.</param>
internal sealed class Attendance(TimeSpan roundTime, Func<TimeSpan> now)
{
    private readonly Dictionary<int, (TimeSpan Until, Guid Visit)> present = [];
    private readonly HashSet<int> withdrawn = [];
    private readonly HashSet<int> revoked = [];

    // The clients behind TrainingState.Expected; null until this process has opened a round.
    private HashSet<int>? expected;
    private TimeSpan waitingSince;

    /// <summary>The number of clients that are waiting for a round.</summary>
    public int Waiting => present.Count(entry => entry.Value.Until > now());

    /// <summary>The time since <see cref="BeginWait"/>.</summary>
    public TimeSpan Waited => now() - waitingSince;

    /// <summary>Notes that the client is available for the given time.</summary>
    public void CheckIn(int client, TimeSpan time, Guid visit)
    {
        Rejoin(client);
        if (!revoked.Contains(client)) present[client] = (now() + time, visit);
    }

    /// <summary>Notes that the client has disconnected, unless it has checked in again since that visit.</summary>
    public void Leave(int client, Guid visit)
    {
        if (present.TryGetValue(client, out var entry) && entry.Visit == visit) present.Remove(client);
    }

    /// <summary>Stops expecting a client: until it returns, or permanently if it is revoked.</summary>
    public void Remove(int client, bool isRevoked)
    {
        present.Remove(client);
        (isRevoked ? revoked : withdrawn).Add(client);
    }

    /// <summary>Notes that a client that withdrew is back.</summary>
    public void Rejoin(int client) => withdrawn.Remove(client);

    /// <summary>Returns the waiting clients and those still training for an earlier round, in ascending order.</summary>
    public int[] Available(IEnumerable<int> working) =>
    [
        .. present.Where(entry => entry.Value.Until > now()).Select(static entry => entry.Key)
            .Union(working.Where(client => !IsGone(client))).Order(),
    ];

    /// <summary>Starts the wait for the next round's clients.</summary>
    public void BeginWait() => waitingSince = now();

    /// <summary>Tells whether a round that has enough clients should stop waiting for more.</summary>
    /// <param name="available">The number of clients that are available.</param>
    /// <param name="returning">The number expected back from the previous round; null before the first round.</param>
    /// <param name="first">The number that the first round waits for.</param>
    public bool IsComplete(int available, int? returning, int first)
    {
        if (Waited >= roundTime) return true;
        if (returning is null) return available >= first;
        return available >= returning - (expected?.Count(IsGone) ?? 0)
            || Waited >= (expected is null ? RoundDeadline.LongestReconnect : RoundDeadline.LongestAbsence);
    }

    /// <summary>Notes that a round has drawn its members from the available clients.</summary>
    public void Open(IEnumerable<int> available, IEnumerable<int> members)
    {
        expected = [.. available];
        foreach (int client in members) present.Remove(client);
    }

    /// <summary>Notes the members that delivered no usable update, which the next round does not wait for.</summary>
    public void Close(IEnumerable<int> dropped) => expected?.ExceptWith(dropped);

    /// <summary>Tells whether a client has withdrawn or was revoked.</summary>
    public bool IsGone(int client) => withdrawn.Contains(client) || revoked.Contains(client);
}
