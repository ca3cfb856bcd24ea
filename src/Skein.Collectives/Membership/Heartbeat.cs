using System.Collections.Concurrent;

namespace Skein.Collectives.Membership;

/// <summary>The state of a process of an elastic job, judged by its heartbeats in the rendezvous store.</summary>
internal enum Liveness
{
    /// <summary>The process sends heartbeats, or has not been observed for long enough to tell.</summary>
    Alive,

    /// <summary>The process has missed the deadline that its last heartbeat announced.</summary>
    Overdue,

    /// <summary>The process has sent no heartbeat for <see cref="Heartbeat.SilenceTimeout"/>.</summary>
    Silent,

    /// <summary>The process's launcher has reported its exit.</summary>
    Ended,
}

/// <summary>
/// Writes this process's heartbeat to an elastic job's rendezvous store several times a second, and reads the heartbeats of other
/// processes. A process without heartbeats is frozen or cut off, and counts as lost until they resume. Each heartbeat announces when the
/// next one is overdue. Thread-safe.
/// </summary>
internal sealed class Heartbeat : IAsyncDisposable
{
    private static readonly TimeSpan ShortestSilence = TimeSpan.FromSeconds(1);
    private static readonly TimeSpan LongestSilence = TimeSpan.FromSeconds(10);
    private static readonly TimeSpan ShortestInterval = TimeSpan.FromMilliseconds(100);

    // The store's load from all processes together. A large job exceeds it if needed to beat MinBeatsPerSilence times per silence timeout.
    private const double BeatsPerSecond = 2000;
    private const int MinBeatsPerSilence = 4;

    // If the user's program blocks all thread-pool threads, the pool adds only one every half second, and heartbeats stall meanwhile.
    private const int MinThreads = 64;

    private readonly Store store;
    private readonly string jobName;
    private readonly TimeProvider clock;
    private readonly CancellationTokenSource ending = new();
    private readonly ConcurrentDictionary<int, Observation> observations = [];
    private readonly Task beating;

    /// <summary>Starts sending heartbeats.</summary>
    /// <param name="store">The job's rendezvous store.</param>
    /// <param name="jobName">The job's name.</param>
    /// <param name="process">This process's number.</param>
    /// <param name="timeout">The job's timeout, from which all intervals are derived.</param>
    /// <param name="clock">Times the heartbeats and the silences.</param>
    /// <param name="processes">The number of processes that the job was launched with.</param>
    public Heartbeat(Store store, string jobName, int process, TimeSpan timeout, TimeProvider clock, int processes = 1)
    {
        this.clock = clock;
        this.store = store;
        this.jobName = jobName;
        SilenceTimeout = TimeSpan.FromSeconds(
            Math.Clamp(timeout.TotalSeconds / 150, ShortestSilence.TotalSeconds, LongestSilence.TotalSeconds));
        MinPollInterval = TimeSpan.FromSeconds(Math.Min(processes / BeatsPerSecond, SilenceTimeout.TotalSeconds / MinBeatsPerSilence));
        Interval = new[] { ShortestInterval, SilenceTimeout / 20, MinPollInterval }.Max();
        // A rank at a breakpoint sends no heartbeats. Its launcher still reports if it exits.
        if (DebugMode.IsActive) SilenceTimeout = DebugMode.Timeout;
        ThreadPool.GetMinThreads(out int threads, out int ports);
        ThreadPool.SetMinThreads(Math.Max(threads, MinThreads), ports);
        beating = BeatAsync(process);
    }

    /// <summary>The time without a heartbeat after which a process counts as lost: 1/150 of the job's timeout, from 1 to 10 s.</summary>
    public TimeSpan SilenceTimeout { get; }

    /// <summary>The time between two beats.</summary>
    public TimeSpan Interval { get; }

    /// <summary>
    /// The minimum time between two periodic store requests of a process. It grows with the job's size, to limit the store's load.
    /// </summary>
    public TimeSpan MinPollInterval { get; }

    private TimeSpan MaxCountedGap => 2.5 * Interval;

    /// <summary>Returns the liveness of each process, from one batched read of the store.</summary>
    /// <param name="processes">The number and the restart count of each process.</param>
    /// <param name="cancellationToken">Cancels the read.</param>
    public async Task<Liveness[]> ReadLivenessAsync(
        IReadOnlyList<(int Process, int Restarts)> processes, CancellationToken cancellationToken)
    {
        var keys = new List<string>();
        foreach ((int process, _) in processes) keys.AddRange(Roster.EndedKey(jobName, process), HeartbeatRecord.KeyOf(jobName, process));
        string?[] texts = await store.ReadAllAsync(keys, cancellationToken).ConfigureAwait(false);
        var states = new Liveness[processes.Count];
        List<Task> updates = [];
        for (int i = 0; i < states.Length; i++)
        {
            (int process, int restarts) = processes[i];
            string? lastEnded = texts[2 * i], storedRecord = texts[(2 * i) + 1];
            if (Roster.HasEnded(lastEnded, restarts))
            {
                states[i] = Liveness.Ended;
                continue;
            }

            HeartbeatRecord? record = HeartbeatRecord.Parse(storedRecord);
            TimeSpan silence = MeasureSilence(process, record);
            states[i] = Classify(record, silence);

            // If the observed silence has changed the process's state, write it back, so that other readers see that state at once.
            if (record is null || states[i] == Classify(record, record.KnownSilence)) continue;
            HeartbeatRecord updated = record with { KnownSilence = silence };
            updates.Add(store.TryReplaceAsync(HeartbeatRecord.KeyOf(jobName, process), storedRecord, updated.Format(), cancellationToken));
        }

        await Task.WhenAll(updates).ConfigureAwait(false);
        return states;
    }

    public async ValueTask DisposeAsync()
    {
        await ending.CancelAsync().ConfigureAwait(false);
        await beating.ConfigureAwait(false);
    }

    /// <summary>Returns for how long a process's heartbeat has been observed not to change.</summary>
    private TimeSpan MeasureSilence(int process, HeartbeatRecord? record)
    {
        long now = clock.GetTimestamp();
        TimeSpan silence = TimeSpan.Zero;
        if (observations.TryGetValue(process, out Observation? last) && last.Stamp == record?.Timestamp)
        {
            // A long gap between two reads counts only in part, because this process or the store may have stalled instead of the peer.
            TimeSpan gap = clock.GetElapsedTime(last.ObservedAt, now);
            silence = last.Silence + (gap < MaxCountedGap ? gap : MaxCountedGap);
        }

        // Silence that another reader has already observed need not be waited out again.
        if (record is not null && record.KnownSilence > silence) silence = record.KnownSilence;
        observations[process] = new Observation(record?.Timestamp, now, silence);
        return silence;
    }

    private Liveness Classify(HeartbeatRecord? record, TimeSpan silence)
    {
        if (silence >= SilenceTimeout) return Liveness.Silent;
        return silence >= record?.OverdueAfter ? Liveness.Overdue : Liveness.Alive;
    }

    private async Task BeatAsync(int process)
    {
        for (long last = clock.GetTimestamp(); !ending.IsCancellationRequested;)
        {
            // The first heartbeat has no gap before it, but must not announce a deadline shorter than the interval.
            TimeSpan gap = clock.GetElapsedTime(last);
            TimeSpan promised = DebugMode.IsActive
                ? SilenceTimeout
                : AdaptiveTimeout.Of(clock).RecordHeartbeat(gap > Interval ? gap : Interval, SilenceTimeout);
            last = clock.GetTimestamp();
            try
            {
                byte[] encoded = Encoding.UTF8.GetBytes(new HeartbeatRecord(last, promised).Format());
                await store.SetAsync(HeartbeatRecord.KeyOf(jobName, process), encoded, ending.Token).ConfigureAwait(false);
            }
            catch (Exception error) when (error is OperationCanceledException or SkeinException or ObjectDisposedException)
            {
                // This process is shutting down, or cannot reach the store, which may recover.
            }

            await Task.Delay(Interval, clock, ending.Token).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        }
    }

    /// <summary>The last read of a process's heartbeat, and the silence observed up to that read.</summary>
    private sealed record Observation(long? Stamp, long ObservedAt, TimeSpan Silence);
}
