using System.Collections.Concurrent;
using System.Text;

namespace Skein.Collectives.Rendezvous;

/// <summary>The state of a process of an elastic job, as far as the store tells it.</summary>
internal enum Liveness
{
    /// <summary>It gives signs of life, or nobody has listened for long enough.</summary>
    Alive,

    /// <summary>Its next sign is later than the last one has promised.</summary>
    Overdue,

    /// <summary>It has given none for <see cref="Heartbeat.SilenceTimeout"/>.</summary>
    Silent,

    /// <summary>Its launcher has seen it end.</summary>
    Ended,
}

/// <summary>
/// The sign of life that each process of an elastic job gives in its store, several times a second: who gives none is frozen, or cut off
/// from the others, and counts as lost until it is heard again. Each says when the next is overdue. Thread-safe.
/// </summary>
internal sealed class Heartbeat : IAsyncDisposable
{
    private static readonly TimeSpan ShortestSilence = TimeSpan.FromSeconds(1);
    private static readonly TimeSpan LongestSilence = TimeSpan.FromSeconds(10);
    private static readonly TimeSpan ShortestInterval = TimeSpan.FromMilliseconds(100);

    // Of all processes together, as long as each still beats several times before it would count as silent.
    private const double BeatsPerSecond = 2000;
    private const int MinBeatsPerSilence = 4;

    // Where a program blocks all threads of the pool, that makes a new one only every half second, and meanwhile nobody would be heard.
    private const int MinThreads = 64;

    private readonly Store store;
    private readonly string jobName;
    private readonly TimeProvider clock;
    private readonly CancellationTokenSource ending = new();
    private readonly ConcurrentDictionary<int, Observation> observations = [];
    private readonly Task beating;

    /// <summary>Begins to beat.</summary>
    /// <param name="store">The job's.</param>
    /// <param name="jobName">The job's name.</param>
    /// <param name="process">This process's number.</param>
    /// <param name="timeout">The job's, which all other times follow from.</param>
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
        ThreadPool.GetMinThreads(out int threads, out int ports);
        ThreadPool.SetMinThreads(Math.Max(threads, MinThreads), ports);
        beating = BeatAsync(process);
    }

    /// <summary>The time for which a process may be silent.</summary>
    public TimeSpan SilenceTimeout { get; }

    /// <summary>The time between two beats.</summary>
    public TimeSpan Interval { get; }

    /// <summary>The least time between two periodic requests of a process. It grows with the job, to spare the store.</summary>
    public TimeSpan MinPollInterval { get; }

    private TimeSpan MaxCountedGap => 2.5 * Interval;

    /// <summary>Tells of each process whether it lives, in the time of one answer of the store.</summary>
    /// <param name="processes">Their numbers, and how many had each number before.</param>
    /// <param name="cancellationToken">Gives up.</param>
    public async Task<Liveness[]> ReadLivenessAsync(IReadOnlyList<(int Process, int Restarts)> processes, CancellationToken cancellationToken)
    {
        var keys = new List<string>();
        foreach ((int process, _) in processes) keys.AddRange(Roster.EndedKey(jobName, process), HeartbeatRecord.KeyOf(jobName, process));
        string?[] texts = await store.ReadAllAsync(keys, cancellationToken).ConfigureAwait(false);
        var states = new Liveness[processes.Count];
        List<Task> updates = [];
        for (int i = 0; i < states.Length; i++)
        {
            (int process, int restarts) = processes[i];
            if (Roster.HasEnded(texts[2 * i], restarts))
            {
                states[i] = Liveness.Ended;
                continue;
            }

            string? text = texts[(2 * i) + 1];
            HeartbeatRecord? pulse = HeartbeatRecord.Parse(text);
            TimeSpan silence = MeasureSilence(process, pulse);
            states[i] = Classify(pulse, silence);
            if (pulse is null || states[i] == Classify(pulse, pulse.KnownSilence)) continue;
            HeartbeatRecord updated = pulse with { KnownSilence = silence };
            updates.Add(store.TryReplaceAsync(HeartbeatRecord.KeyOf(jobName, process), text, updated.Format(), cancellationToken));
        }

        await Task.WhenAll(updates).ConfigureAwait(false);
        return states;
    }

    public async ValueTask DisposeAsync()
    {
        await ending.CancelAsync().ConfigureAwait(false);
        await beating.ConfigureAwait(false);
    }

    private TimeSpan MeasureSilence(int process, HeartbeatRecord? pulse)
    {
        long now = clock.GetTimestamp();
        TimeSpan silence = TimeSpan.Zero;
        if (observations.TryGetValue(process, out Observation? last) && last.Stamp == pulse?.Timestamp)
        {
            // Where nobody has looked for longer, this process or the store may have stood still, and not the other one.
            TimeSpan gap = clock.GetElapsedTime(last.ObservedAt, now);
            silence = last.Silence + (gap < MaxCountedGap ? gap : MaxCountedGap);
        }

        // Nobody needs to wait again for what another has waited for in vain.
        if (pulse is not null && pulse.KnownSilence > silence) silence = pulse.KnownSilence;
        observations[process] = new Observation(pulse?.Timestamp, now, silence);
        return silence;
    }

    private Liveness Classify(HeartbeatRecord? pulse, TimeSpan silence)
    {
        if (silence >= SilenceTimeout) return Liveness.Silent;
        return silence >= pulse?.OverdueAfter ? Liveness.Overdue : Liveness.Alive;
    }

    private async Task BeatAsync(int process)
    {
        for (long last = clock.GetTimestamp(); !ending.IsCancellationRequested;)
        {
            // The first beat has no gap before it, but must not promise the next one sooner than that is sent.
            TimeSpan gap = clock.GetElapsedTime(last);
            TimeSpan promised = AdaptiveTimeout.Of(clock).RecordHeartbeat(gap > Interval ? gap : Interval, SilenceTimeout);
            last = clock.GetTimestamp();
            try
            {
                byte[] encoded = Encoding.UTF8.GetBytes(new HeartbeatRecord(last, promised).Format());
                await store.SetAsync(HeartbeatRecord.KeyOf(jobName, process), encoded, ending.Token).ConfigureAwait(false);
            }
            catch (Exception error) when (error is OperationCanceledException or SkeinException or ObjectDisposedException)
            {
                // This process ends, or it is cut off from the store, which may answer again.
            }

            await Task.Delay(Interval, clock, ending.Token).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        }
    }

    private sealed record Observation(long? Stamp, long ObservedAt, TimeSpan Silence);
}
