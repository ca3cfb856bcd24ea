namespace Skein.Hosting.Launching;

/// <summary>
/// Decides whether and when an elastic job restarts a worker. A crash (an error code, an unhandled exception, a segmentation fault) counts
/// against <see cref="LaunchOptions.Restarts"/>. A kill from outside does not, unless it keeps happening right after the start, as when the
/// worker does not fit into memory. Repeated short lives back off exponentially. Not thread-safe.
/// </summary>
/// <remarks>
/// The delay before a restart doubles from 0.5 s up to 30 s or a quarter of <c>SKEIN_TIMEOUT_SECONDS</c>, and resets once a worker has run
/// for 30 s. A kill is SIGKILL, SIGTERM, SIGINT or SIGHUP. Of consecutive kills within 30 s of the start, the fourth and later ones are
/// delayed, and the eleventh and later ones count as crashes. Under <c>--chaos</c>, kills are never delayed or counted. The count of
/// crashes starts over when the failed worker has run for an hour.
/// A usage error ends the job, unless it comes from a replacement, such as one that joins with other data or options. If all workers fail,
/// their replacements start from the last checkpoint or from step 0.
/// </remarks>
internal sealed class RestartPolicy(LaunchOptions options)
{
    /// <summary>The exit code for bad arguments or input: another attempt would fail the same way.</summary>
    public const int BadUsage = 2;

    // Of consecutive early kills, the first are restarted at once, and those beyond the second number count as crashes.
    private const int KillsWithoutDelay = 3;
    private const int KillsWithoutCount = 10;

    private static readonly TimeSpan FirstDelay = TimeSpan.FromSeconds(0.5);
    private static readonly TimeSpan LongestDelay = TimeSpan.FromSeconds(30);

    // A worker that has run this long was healthy, and its back-off starts over.
    private static readonly TimeSpan Healthy = TimeSpan.FromSeconds(30);

    // The limit is there to end a crash loop, not a job that has one accident a day.
    private static readonly TimeSpan Stable = TimeSpan.FromHours(1);

    private readonly Dictionary<int, (int Crashes, int Kills)> streaks = [];
    private int crashes;

    /// <summary>Records a worker's failure.</summary>
    /// <param name="rank">The worker's number.</param>
    /// <param name="exitCode">Its exit code, not 0; 128 + n for signal n.</param>
    /// <param name="lifetime">How long it ran.</param>
    /// <returns>Null if it is not to be restarted.</returns>
    public Restart? Decide(int rank, int exitCode, TimeSpan lifetime)
    {
        if (exitCode is Signals.TryAgain or BadUsage) return null;
        bool isKill = Signals.IsKill(exitCode);
        // Injected faults kill healthy workers as often as the experiment asks.
        if (isKill && options.Faults is not null) return new Restart(TimeSpan.Zero, null);

        (int Crashes, int Kills) streak = lifetime < Healthy ? streaks.GetValueOrDefault(rank) : default;
        streaks[rank] = streak = isKill ? (streak.Crashes, streak.Kills + 1) : (streak.Crashes + 1, streak.Kills);
        if (lifetime >= Stable) crashes = 0;
        bool counts = !isKill || streak.Kills > KillsWithoutCount;
        if (counts && ++crashes > options.Restarts) return null;

        int level = isKill ? streak.Kills - KillsWithoutDelay : streak.Crashes;
        // The other ranks may be waiting for this one, and give up after the job's timeout.
        double longest = Math.Min(LongestDelay.TotalSeconds, options.Timeout.TotalSeconds / 4);
        double seconds = level < 1 ? 0 : Math.Min(longest, FirstDelay.TotalSeconds * Math.Pow(2, level - 1));
        return new Restart(TimeSpan.FromSeconds(seconds), counts ? (crashes, options.Restarts) : null);
    }

    /// <summary>The decision to restart a worker.</summary>
    /// <param name="Delay">The wait before the restart.</param>
    /// <param name="Count">The restarts used and allowed; null if this one does not count.</param>
    public sealed record Restart(TimeSpan Delay, (int Used, int Allowed)? Count)
    {
        /// <summary>Continues a sentence about the worker.</summary>
        public override string ToString() => "and is started again"
            + (Count is var (used, allowed) ? $" ({used} of {allowed})" : "")
            + (Delay > TimeSpan.Zero ? string.Create(CultureInfo.InvariantCulture, $" in {Delay.TotalSeconds:0.#} s") : "");
    }
}
