using System.Collections.Concurrent;
using System.Globalization;
using System.Text;

namespace Skein.Collectives.Rendezvous;

/// <summary>The state of a process of an elastic job, as far as the store tells it.</summary>
internal enum Liveness
{
    /// <summary>It gives signs of life, or nobody has listened for long enough.</summary>
    Heard,

    /// <summary>Its next sign is later than the last one has promised.</summary>
    Overdue,

    /// <summary>It has given none for <see cref="Heartbeat.Silence"/>.</summary>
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

    // Where a program blocks all threads of the pool, that makes a new one only every half second, and meanwhile nobody would be heard.
    private const int LeastThreads = 64;

    private readonly Store store;
    private readonly string job;
    private readonly TimeProvider clock;
    private readonly CancellationTokenSource ending = new();
    private readonly ConcurrentDictionary<int, Hearing> heard = [];
    private readonly Task beating;

    /// <summary>Begins to beat.</summary>
    /// <param name="store">The job's.</param>
    /// <param name="job">The job's name.</param>
    /// <param name="process">This process's number.</param>
    /// <param name="timeout">The job's, which all other times follow from.</param>
    /// <param name="clock">Times the heartbeats and the silences.</param>
    public Heartbeat(Store store, string job, int process, TimeSpan timeout, TimeProvider clock)
    {
        this.clock = clock;
        this.store = store;
        this.job = job;
        Silence = TimeSpan.FromSeconds(
            Math.Clamp(timeout.TotalSeconds / 150, ShortestSilence.TotalSeconds, LongestSilence.TotalSeconds));
        ThreadPool.GetMinThreads(out int threads, out int ports);
        ThreadPool.SetMinThreads(Math.Max(threads, LeastThreads), ports);
        beating = BeatAsync(process);
    }

    /// <summary>The time for which a process may be silent.</summary>
    public TimeSpan Silence { get; }

    /// <summary>The time between two beats.</summary>
    public TimeSpan Interval => Silence / 20 > ShortestInterval ? Silence / 20 : ShortestInterval;

    private TimeSpan LongestBetween => 2.5 * Interval;

    /// <summary>Tells of each process whether it lives, in the time of one answer of the store.</summary>
    /// <param name="processes">Their numbers, and how many had each number before.</param>
    /// <param name="cancellationToken">Gives up.</param>
    public async Task<Liveness[]> ListenAsync(IReadOnlyList<(int Process, int Restarts)> processes, CancellationToken cancellationToken)
    {
        var keys = new List<string>();
        foreach ((int process, _) in processes) keys.AddRange(Roster.EndedKey(job, process), KeyOf(process), OverdueKeyOf(process));
        string?[] texts = await store.ReadAllAsync(keys, cancellationToken).ConfigureAwait(false);
        var states = new Liveness[processes.Count];
        for (int i = 0; i < states.Length; i++)
        {
            (string? ended, string? sign, string? overdue) = (texts[3 * i], texts[(3 * i) + 1], texts[(3 * i) + 2]);
            (int process, int restarts) = processes[i];
            states[i] = Roster.HasEnded(ended, restarts) ? Liveness.Ended : Judge(process, sign, sign is not null && sign == overdue);
            if (states[i] is Liveness.Heard or Liveness.Ended || sign is null || sign == overdue) continue;
            await store.SetAsync(OverdueKeyOf(process), Encoding.UTF8.GetBytes(sign), cancellationToken).ConfigureAwait(false);
        }

        return states;
    }

    public async ValueTask DisposeAsync()
    {
        await ending.CancelAsync().ConfigureAwait(false);
        await beating.ConfigureAwait(false);
    }

    private Liveness Judge(int process, string? sign, bool isKnownAsOverdue)
    {
        long now = clock.GetTimestamp();
        TimeSpan promised = sign is null ? Silence : new TimeSpan(long.Parse(sign.Split(' ')[^1], CultureInfo.InvariantCulture));
        TimeSpan silence = TimeSpan.Zero;
        if (heard.TryGetValue(process, out Hearing? last) && last.Sign == sign)
        {
            // Where nobody has looked for longer, this process or the store may have stood still, and not the other one.
            TimeSpan between = clock.GetElapsedTime(last.LookedAt, now);
            silence = last.Silence + (between < LongestBetween ? between : LongestBetween);
        }

        // Nobody needs to wait again for what another has waited for in vain.
        if (isKnownAsOverdue && silence < promised) silence = promised;
        heard[process] = new Hearing(sign, now, silence);
        return silence >= Silence ? Liveness.Silent : silence >= promised ? Liveness.Overdue : Liveness.Heard;
    }

    private async Task BeatAsync(int process)
    {
        for (long last = clock.GetTimestamp(); !ending.IsCancellationRequested;)
        {
            TimeSpan promised = Punctuality.OfThisProcess.Promise(clock.GetElapsedTime(last), Silence);
            last = clock.GetTimestamp();
            try
            {
                byte[] sign = Encoding.UTF8.GetBytes(string.Create(CultureInfo.InvariantCulture, $"{last} {promised.Ticks}"));
                await store.SetAsync(KeyOf(process), sign, ending.Token).ConfigureAwait(false);
            }
            catch (Exception error) when (error is OperationCanceledException or SkeinException or ObjectDisposedException)
            {
                // This process ends, or it is cut off from the store, which may answer again.
            }

            await Task.Delay(Interval, clock, ending.Token).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        }
    }

    private string KeyOf(int process) => string.Create(CultureInfo.InvariantCulture, $"{job}/pulse/{process}");

    /// <summary>Of the last sign of life that was followed by none for too long.</summary>
    private string OverdueKeyOf(int process) => string.Create(CultureInfo.InvariantCulture, $"{job}/overdue/{process}");

    private sealed record Hearing(string? Sign, long LookedAt, TimeSpan Silence);
}
