using Skein.Core.Platform;

namespace Skein.Core.Memory;

/// <summary>
/// Tells a kill for lack of memory from any other SIGKILL, by the kernel's count of such kills in the container. The count names no
/// process, so each kill explains one death, and only within a minute. Thread-safe.
/// </summary>
internal sealed class MemoryKills : IDisposable
{
    // A large process takes seconds to release its memory and exit.
    private static readonly TimeSpan Interval = TimeSpan.FromSeconds(30);

    private readonly Lock gate = new();
    private readonly string? counter;
    private readonly Action<long>? expired;
    private readonly ITimer timer;
    private long explained, lastSeen;

    /// <param name="counter">The result of <see cref="SystemCounters.FindMemoryKillCounter"/>.</param>
    /// <param name="expired">Receives the number of kills that are too old to count: at once, and then twice a minute.</param>
    /// <param name="time">Null for the system's clock.</param>
    public MemoryKills(string? counter, Action<long>? expired = null, TimeProvider? time = null)
    {
        this.counter = counter;
        this.expired = expired;
        explained = lastSeen = Count();
        expired?.Invoke(explained);
        timer = (time ?? TimeProvider.System).CreateTimer(_ => Expire(), null, Interval, Interval);
    }

    /// <summary>Returns whether a process that has just exited was killed for lack of memory. Call it once for each process.</summary>
    public bool Explains(int exitCode)
    {
        if (exitCode != SystemProcesses.SignalExit + (int)ProcessSignal.Kill) return false;
        lock (gate)
        {
            if (Count() <= explained) return false;
            explained++;
            return true;
        }
    }

    public void Dispose() => timer.Dispose();

    private long Count() => (counter is null ? null : SystemCounters.ReadMemoryKills(counter)) ?? 0;

    private void Expire()
    {
        lock (gate)
        {
            expired?.Invoke(lastSeen);
            explained = Math.Max(explained, lastSeen);
            lastSeen = Count();
        }
    }
}
