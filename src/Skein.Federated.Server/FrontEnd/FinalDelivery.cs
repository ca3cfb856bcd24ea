using System.Collections.Concurrent;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>Decides how long a coordinator stays up after the last round, so that late devices get the final model. Thread-safe.</summary>
/// <param name="roundTime">The longest wait for a device that stays connected without downloading anything.</param>
/// <param name="now">The clock.</param>
internal sealed class FinalDelivery(TimeSpan roundTime, Func<TimeSpan> now)
{
    /// <summary>The time that a disconnected device has to come back.</summary>
    public static readonly TimeSpan Grace = TimeSpan.FromSeconds(10);

    // Devices pause for up to 45 s between attempts to reach a coordinator that was down.
    private static readonly TimeSpan LongestRetryPause = TimeSpan.FromSeconds(50);

    // Keep-alive pings close the connection of a frozen device within this time.
    private static readonly TimeSpan ShortestLimit = TimeSpan.FromMinutes(2);

    // Each device's latest connection, as the token that its closing cancels; null once the device needs nothing more.
    private readonly ConcurrentDictionary<int, CancellationToken?> connections = new();
    private readonly Dictionary<int, long> downloaded = [];
    private readonly Lock timing = new();
    private TimeSpan graceEnd;
    private TimeSpan limit;
    private bool awaitsAbsent;

    /// <summary>The devices that still lack the final model, in ascending order.</summary>
    public int[] Pending => [.. connections.Where(static one => one.Value is not null).Select(static one => one.Key).Order()];

    /// <summary>Notes that a device has started a session, and so needs the final model even if it once had it.</summary>
    public void Join(int client, CancellationToken connectionClosed) => connections[client] = connectionClosed;

    /// <summary>Notes the connection on which a device's call arrived.</summary>
    public void See(int client, CancellationToken connectionClosed) =>
        connections.AddOrUpdate(
            client, static (_, closed) => closed, static (_, known, closed) => known is null ? null : closed, connectionClosed);

    /// <summary>Notes that a device has the final model, has withdrawn or was revoked.</summary>
    public void Release(int client) => connections[client] = null;

    /// <summary>Stops waiting for a device until its next call.</summary>
    public void Forget(int client) => connections.TryRemove(client, out _);

    /// <summary>Starts the wait.</summary>
    /// <param name="absent">Devices that an earlier process did not serve.</param>
    public void Begin(IReadOnlyCollection<int> absent)
    {
        foreach (int client in absent) connections.TryAdd(client, new CancellationToken(canceled: true));
        awaitsAbsent = absent.Count > 0;
        lock (timing) (graceEnd, limit) = (now() + (awaitsAbsent ? LongestRetryPause : Grace), NextLimit());
    }

    /// <summary>Keeps the wait that has begun open for devices that have had the model, in case they ask again.</summary>
    public void Invite(IEnumerable<int> clients)
    {
        foreach (int client in clients) connections.TryAdd(client, new CancellationToken(canceled: true));
        TimeSpan end = now() + (roundTime < LongestRetryPause ? roundTime : LongestRetryPause);
        lock (timing) graceEnd = awaitsAbsent ? graceEnd : end;
    }

    /// <summary>Notes how much of the final model a device has. Only bytes that are new to it extend the wait.</summary>
    public void Advance(int client, long bytes)
    {
        lock (timing)
        {
            if (bytes > downloaded.GetValueOrDefault(client)) (downloaded[client], limit) = (bytes, NextLimit());
        }
    }

    /// <summary>Tells whether the wait is over. Call it repeatedly: it also notes whether a pending device is connected.</summary>
    public bool IsOver()
    {
        CancellationToken[] pending = [.. connections.Values.OfType<CancellationToken>()];
        lock (timing)
        {
            if (pending.Any(static closed => !closed.IsCancellationRequested) && graceEnd < now() + Grace) graceEnd = now() + Grace;
            return pending.Length == 0 || now() >= graceEnd || now() >= limit;
        }
    }

    private TimeSpan NextLimit() => now() + (roundTime > ShortestLimit ? roundTime : ShortestLimit);
}
