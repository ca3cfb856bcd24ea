using System.Runtime.CompilerServices;

namespace Skein.Collectives.Rendezvous;

/// <summary>
/// The regularity of a process's signs of life, from which follows how long others are to wait for its next one: briefly where it has
/// always been on time, longer after collections, busy cores or a slow network have delayed some (an adaptive failure detector, as in
/// Chen, Toueg and Aguilera 2002, "On the quality of service of failure detectors"). Thread-safe.
/// </summary>
/// <remarks>
/// A worker is dropped after missing heartbeats for 1/150 of <c>SKEIN_TIMEOUT_SECONDS</c>, clamped to 1–10 seconds. If its heartbeats were
/// regular and no other worker is missing, the limit is four times its longest recent interval, half a second in a small job.
/// </remarks>
internal sealed class AdaptiveTimeout
{
    // Fewer say nothing.
    private const int MinSigns = 50;

    // With ten signs a second, a delay counts half after half a minute.
    private const double Decay = 0.998;

    // With ten signs a second, this outlasts a packet that TCP sends again.
    private const int Margin = 4;

    private static readonly ConditionalWeakTable<TimeProvider, AdaptiveTimeout> ByClock = [];

    private readonly Lock gate = new();
    private TimeSpan longestGap;
    private long heartbeats;

    /// <summary>Returns that of the process with this clock. It outlasts the generations.</summary>
    public static AdaptiveTimeout Of(TimeProvider clock) => ByClock.GetValue(clock, static _ => new AdaptiveTimeout());

    /// <summary>Counts a sign, and returns the time after which the next one is overdue.</summary>
    /// <param name="gap">The time since the sign before.</param>
    /// <param name="silenceTimeout">The longest that anybody waits.</param>
    public TimeSpan RecordHeartbeat(TimeSpan gap, TimeSpan silenceTimeout)
    {
        lock (gate)
        {
            longestGap *= Decay;
            // Beyond that it was an absence, for which nobody would have waited, and no delay.
            if (gap > longestGap && gap < silenceTimeout) longestGap = gap;
            return ++heartbeats >= MinSigns && Margin * longestGap < silenceTimeout ? Margin * longestGap : silenceTimeout;
        }
    }
}
