using System.Diagnostics;
using System.Globalization;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Keeps other jobs from writing under the same prefix while this process sends heartbeats, by rewriting one object. It relies only on the
/// server's clock and on requests that every object store supports. Two jobs that start at the same moment may both be refused.
/// Thread-safe.
/// </summary>
internal sealed class BucketLock : IDisposable
{
    private const string Beginning = "checkpoints.lock.";
    // A job that misses this many heartbeats counts as dead.
    private const int BeatsToDeath = 4;

    private readonly Bucket storage;
    private readonly TimeSpan beat;
    private readonly string file = $"{Beginning}{Guid.NewGuid():N}";
    private readonly Lock gate = new();
    private Timer? timer;
    private long lastSign;
    private bool isDone;

    private BucketLock(Bucket storage, TimeSpan beat) => (this.storage, this.beat) = (storage, beat);

    /// <summary>Takes the lock. If another job holds it, first waits to see whether that job still sends heartbeats.</summary>
    /// <returns>Null if a live job holds the lock.</returns>
    public static BucketLock? TryTake(Bucket storage, TimeSpan beat)
    {
        var own = new BucketLock(storage, beat);
        own.Sign(storage.Timeouts);
        Dictionary<string, DateTime> others = own.Others();
        while (others.Count > 0)
        {
            // Random, so that two waiting jobs do not act in lockstep.
            Thread.Sleep(beat * (0.5 + Random.Shared.NextDouble()));
            Dictionary<string, DateTime> now = own.Others();
            if (now.Any(other => !others.TryGetValue(other.Key, out DateTime before) || other.Value > before))
            {
                own.Dispose();
                return null;
            }

            own.Sign(storage.Timeouts);
            others = now;
        }

        own.timer = new Timer(static state => ((BucketLock)state!).Beat(), own, beat, Timeout.InfiniteTimeSpan);
        return own;
    }

    /// <summary>Checks, after missed heartbeats, that no other job has taken over the lock.</summary>
    /// <exception cref="IOException">The lock is lost, or the server is unavailable.</exception>
    public void Confirm()
    {
        lock (gate)
        {
            if (isDone || Stopwatch.GetElapsedTime(lastSign) < beat * 2) return;
            if (!storage.Files("").ContainsKey(file))
            {
                double silence = Stopwatch.GetElapsedTime(lastSign).TotalSeconds;
                throw new IOException(string.Create(
                    CultureInfo.InvariantCulture,
                    $"this job lost its lock on {storage.Name} after {silence:0} s without a heartbeat; another job writes there now"));
            }

            // Briefly: a heartbeat that arrives much later could revive a lock that has been taken over meanwhile.
            Sign(storage.Timeouts.Brief);
        }
    }

    /// <inheritdoc/>
    public void Dispose()
    {
        lock (gate)
        {
            if (isDone) return;
            isDone = true;
            timer?.Dispose();
        }

        Quietly(() => storage.Delete("", [file], storage.Timeouts.Brief));
    }

    private void Beat()
    {
        lock (gate)
        {
            if (isDone) return;
            // The next write reports a failure.
            Quietly(() =>
            {
                if (storage.Objects(file, null, storage.Timeouts.Brief).Any()) Sign(storage.Timeouts.Brief);
            });
            // One at a time: beats that waited for a slow one would take the threads by which its answer comes.
            timer!.Change(beat, Timeout.InfiniteTimeSpan);
        }
    }

    private void Sign(BucketTimeouts limits)
    {
        long now = Stopwatch.GetTimestamp();
        storage.Put(file, $"{Environment.MachineName} {Environment.ProcessId}", limits);
        lastSign = now;
    }

    /// <summary>Returns the locks of other live jobs with their last heartbeats, and deletes those of dead jobs.</summary>
    private Dictionary<string, DateTime> Others()
    {
        Dictionary<string, DateTime> all = storage.Objects(Beginning, null, storage.Timeouts).ToDictionary(
            static found => found.Key, static found => found.Modified);
        all.Remove(file, out DateTime now);
        string[] dead = [.. all.Where(other => now - other.Value > beat * BeatsToDeath).Select(static other => other.Key)];
        if (dead.Length > 0) storage.Delete("", dead);
        foreach (string other in dead) all.Remove(other);
        return all;
    }

    private static void Quietly(Action action)
    {
        try
        {
            action();
        }
        catch (Exception)
        {
            // An exception on the timer's thread would abort the process, and a lock that is not renewed or removed expires anyway.
        }
    }
}
