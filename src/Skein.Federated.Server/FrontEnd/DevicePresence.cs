using System.Collections.Concurrent;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>Tells which devices are connected, also behind a proxy whose connections outlast them. Thread-safe.</summary>
/// <remarks>A connection is known by the token that its closing cancels.</remarks>
/// <param name="now">The clock.</param>
internal sealed class DevicePresence(Func<TimeSpan> now)
{
    private const int Several = -1;

    // A waiting device calls every 20 s, and one that works after the last round every few seconds.
    private static readonly TimeSpan LongestSilence = TimeSpan.FromMinutes(1);

    private readonly ConcurrentDictionary<CancellationToken, int> callers = new();
    private readonly ConcurrentDictionary<int, (CancellationToken Connection, TimeSpan Time)> latestCalls = new();

    /// <summary>Notes a device's call, or the progress of one.</summary>
    public void See(int client, CancellationToken connection)
    {
        latestCalls[client] = (connection, now());
        if (callers.TryAdd(connection, client)) ForgetOnClosing(connection);
        else if (callers.TryGetValue(connection, out int first) && first != client) callers.TryUpdate(connection, Several, first);
    }

    /// <summary>Tells whether the device's latest connection is open, and either its own or recently used by it.</summary>
    public bool IsConnected(int client)
    {
        if (!latestCalls.TryGetValue(client, out var call) || !callers.TryGetValue(call.Connection, out int caller)) return false;
        return caller == client || now() - call.Time <= LongestSilence;
    }

    private void ForgetOnClosing(CancellationToken connection) =>
        connection.UnsafeRegister((_, closed) => callers.TryRemove(closed, out int _), null);
}
