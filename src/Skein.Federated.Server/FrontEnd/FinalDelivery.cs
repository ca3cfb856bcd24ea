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

    private readonly DevicePresence presence = new(now);
    private readonly ConcurrentDictionary<int, bool> lacksModel = new();
    private readonly Dictionary<int, TimeSpan> extendedGraceEnds = [];
    private readonly Dictionary<int, long> downloaded = [];
    private readonly Lock timing = new();
    private TimeSpan graceEnd;
    private TimeSpan limit;
    private TimeSpan previousCheck;
    private bool awaitsAbsent;

    /// <summary>The devices that still lack the final model, in ascending order.</summary>
    public int[] Pending => [.. lacksModel.Where(static one => one.Value).Select(static one => one.Key).Order()];

    /// <summary>Notes that a device has started a session, and so needs the final model even if it once had it.</summary>
    public void Join(int client, CancellationToken connectionClosed)
    {
        presence.See(client, connectionClosed);
        lacksModel[client] = true;
    }

    /// <summary>Notes the connection on which a device's call arrived.</summary>
    public void See(int client, CancellationToken connectionClosed)
    {
        presence.See(client, connectionClosed);
        lacksModel.TryAdd(client, true);
    }

    /// <summary>Notes that a device has the final model, has withdrawn or was revoked.</summary>
    public void Release(int client) => lacksModel[client] = false;

    /// <summary>Stops waiting for a device until its next call.</summary>
    public void Forget(int client) => lacksModel.TryRemove(client, out _);

    /// <summary>Starts the wait.</summary>
    /// <param name="absent">Devices that an earlier process did not serve.</param>
    public void Begin(IReadOnlyCollection<int> absent)
    {
        foreach (int client in absent) lacksModel.TryAdd(client, true);
        awaitsAbsent = absent.Count > 0;
        lock (timing) (graceEnd, limit) = (now() + (awaitsAbsent ? LongestRetryPause : Grace), NextLimit());
    }

    /// <summary>Keeps the wait that has begun open for devices that have had the model, in case they ask again.</summary>
    public void Invite(IEnumerable<int> clients)
    {
        foreach (int client in clients) lacksModel.TryAdd(client, true);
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
        lock (timing)
        {
            TimeSpan time = now();
            bool awaitsAny = false;
            foreach (int client in Pending) awaitsAny |= time < RenewGrace(client, time);
            previousCheck = time;
            return !awaitsAny || time >= limit;
        }
    }

    // A grace that has run out is not renewed, because some device of a large fleet is always just coming back.
    private TimeSpan RenewGrace(int client, TimeSpan time)
    {
        TimeSpan end = extendedGraceEnds.GetValueOrDefault(client, graceEnd);
        bool hasRunOut = previousCheck >= end;
        if (hasRunOut || end >= time + Grace || !presence.IsConnected(client)) return end;
        return extendedGraceEnds[client] = time + Grace;
    }

    private TimeSpan NextLimit() => now() + (roundTime > ShortestLimit ? roundTime : ShortestLimit);
}
