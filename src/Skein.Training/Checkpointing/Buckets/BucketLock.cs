using System.Diagnostics;
using System.Globalization;
using System.Text;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Keeps other jobs from writing under the same prefix while this process sends heartbeats, by rewriting one object. It relies only on the
/// server's clock and on requests that every object store supports. Two jobs that start at the same moment may both be refused.
/// Thread-safe.
/// </summary>
/// <remarks>
/// Heartbeats are conditional writes where the service has them, so a late one cannot revive a lock that another job has taken over. The
/// processes of a job can share the lock: each writes its own object, whose name includes the job's.
/// </remarks>
internal sealed class BucketLock : IDisposable
{
    private const string Beginning = "checkpoints.lock.";
    // A job that misses this many heartbeats counts as dead.
    private const int BeatsToDeath = 4;

    private readonly Bucket storage;
    private readonly TimeSpan beat;
    private readonly string? job;
    private readonly string file;
    private readonly byte[] holder = Encoding.UTF8.GetBytes($"{Environment.MachineName} {Environment.ProcessId}");
    private readonly Lock gate = new();
    private Timer? timer;
    private long lastSign;
    private bool isDone;

    private BucketLock(Bucket storage, TimeSpan beat, string? job)
    {
        this.storage = storage;
        this.beat = beat;
        this.job = job;
        file = job is null ? $"{Beginning}{Guid.NewGuid():N}" : $"{Beginning}{job}.{Guid.NewGuid():N}";
    }

    /// <summary>Takes the lock. If another job holds it, first waits to see whether that job still sends heartbeats.</summary>
    /// <param name="storage">The prefix.</param>
    /// <param name="beat">The interval between heartbeats.</param>
    /// <param name="job">The job whose other processes may hold the lock too; null for none.</param>
    /// <returns>Null if a live job holds the lock.</returns>
    public static BucketLock? TryAcquire(Bucket storage, TimeSpan beat, string? job)
    {
        var candidate = new BucketLock(storage, beat, job) { lastSign = Stopwatch.GetTimestamp() };
        storage.TryReplace(candidate.file, candidate.holder, null, storage.Timeouts);
        Dictionary<string, DateTime> others = candidate.Others();
        while (others.Count > 0)
        {
            // Random, so that two waiting jobs do not act in lockstep.
            Thread.Sleep(beat * (0.5 + Random.Shared.NextDouble()));
            Dictionary<string, DateTime> now = candidate.Others();
            bool isHeld = now.Any(other => !others.TryGetValue(other.Key, out DateTime before) || other.Value > before);
            if (isHeld || !candidate.TryRenew(storage.Timeouts))
            {
                candidate.Dispose();
                return null;
            }

            others = now;
        }

        candidate.timer = new Timer(static state => ((BucketLock)state!).Beat(), candidate, beat, Timeout.InfiniteTimeSpan);
        return candidate;
    }

    /// <summary>Checks, after missed heartbeats, that no other job has taken over the lock.</summary>
    /// <exception cref="IOException">The lock is lost, or the server is unavailable.</exception>
    public void Confirm()
    {
        lock (gate)
        {
            if (isDone || Stopwatch.GetElapsedTime(lastSign) < beat * 2) return;
            if (TryRenew(storage.Timeouts)) return;
            double silence = Stopwatch.GetElapsedTime(lastSign).TotalSeconds;
            throw new IOException(string.Create(
                CultureInfo.InvariantCulture,
                $"this job lost its lock on {storage.Name} after {silence:0} s without a heartbeat; another job writes there now"));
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
            Quietly(() => TryRenew(storage.Timeouts.Brief));
            // One at a time: beats that waited for a slow one would take the threads by which its answer comes.
            timer!.Change(beat, Timeout.InfiniteTimeSpan);
        }
    }

    /// <summary>Sends a heartbeat. Returns false if another job has taken this one for dead, and deleted its object.</summary>
    private bool TryRenew(BucketTimeouts limits)
    {
        if (storage.Find(file, limits) is not { } signed) return false;
        long now = Stopwatch.GetTimestamp();
        // Briefly: without conditional writes, a heartbeat that arrives much later could revive a lock that has been taken over.
        bool isRenewed = storage.TryReplace(file, holder, signed.Version, limits.Brief) || storage.Find(file, limits) is not null;
        if (isRenewed) lastSign = now;
        return isRenewed;
    }

    /// <summary>Returns the locks of other live jobs with their last heartbeats, and deletes those of dead jobs.</summary>
    private Dictionary<string, DateTime> Others()
    {
        Dictionary<string, DateTime> all = storage.Objects("", "/", storage.Timeouts)
            .Where(found => found.Key == file || IsOfOtherJob(found.Key))
            .ToDictionary(static found => found.Key, static found => found.Modified);
        all.Remove(file, out DateTime now);
        string[] dead = [.. all.Where(other => now - other.Value > beat * BeatsToDeath).Select(static other => other.Key)];
        if (dead.Length > 0) storage.Delete("", dead);
        foreach (string other in dead) all.Remove(other);
        return all;
    }

    private bool IsOfOtherJob(string key) =>
        key.StartsWith(Beginning, StringComparison.Ordinal) && (job is null || key[..key.LastIndexOf('.')] != Beginning + job);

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
