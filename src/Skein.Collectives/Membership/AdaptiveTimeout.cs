namespace Skein.Collectives.Membership;

/// <summary>
/// Computes how long peers should wait for this process's next heartbeat. The timeout is short while heartbeats are regular, and grows
/// after garbage collections, busy cores or a slow network have delayed some (an adaptive failure detector, as in Chen, Toueg and Aguilera
/// 2002, "On the quality of service of failure detectors"). Thread-safe.
/// </summary>
/// <remarks>
/// The result is four times the longest recent gap between heartbeats, about half a second in a small job. Peers apply it only if no other
/// worker is missing. Otherwise they wait for the <em>silence timeout</em>: 1/150 of <c>SKEIN_TIMEOUT_SECONDS</c>, clamped to 1–10 seconds.
/// </remarks>
internal sealed class AdaptiveTimeout
{
    // Fewer heartbeats give no reliable estimate.
    private const int MinHeartbeats = 50;

    // At ten heartbeats a second, a past delay has a half-life of about half a minute.
    private const double Decay = 0.998;

    // At ten heartbeats a second, this factor outlasts a TCP retransmission.
    private const int Margin = 4;

    private static readonly ConditionalWeakTable<TimeProvider, AdaptiveTimeout> ByClock = [];

    private readonly Lock gate = new();
    private TimeSpan longestGap;
    private long heartbeats;

    /// <summary>
    /// Returns the instance of the process that uses this clock. It keeps its history when an elastic job's ranks change.
    /// </summary>
    public static AdaptiveTimeout Of(TimeProvider clock) => ByClock.GetValue(clock, static _ => new AdaptiveTimeout());

    /// <summary>Records a heartbeat, and returns the time after which the next one is overdue.</summary>
    /// <param name="gap">The time since the previous heartbeat.</param>
    /// <param name="silenceTimeout">The upper limit of the result, after which peers treat the process as lost anyway.</param>
    public TimeSpan RecordHeartbeat(TimeSpan gap, TimeSpan silenceTimeout)
    {
        lock (gate)
        {
            longestGap *= Decay;
            // A gap beyond the upper limit was an outage, not a delay that peers should wait for.
            if (gap > longestGap && gap < silenceTimeout) longestGap = gap;
            if (++heartbeats < MinHeartbeats) return silenceTimeout;
            return Margin * longestGap < silenceTimeout ? Margin * longestGap : silenceTimeout;
        }
    }
}
