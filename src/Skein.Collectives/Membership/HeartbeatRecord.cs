using System.Globalization;

namespace Skein.Collectives.Rendezvous;

/// <summary>A process's latest heartbeat in the store.</summary>
/// <param name="Timestamp">Differs from that of the heartbeat before.</param>
/// <param name="OverdueAfter">The time after which the next heartbeat is overdue.</param>
/// <param name="KnownSilence">How long a listener has waited for the next heartbeat, which it notes for later listeners.</param>
internal sealed record HeartbeatRecord(long Timestamp, TimeSpan OverdueAfter, TimeSpan KnownSilence = default)
{
    public static string KeyOf(string jobName, int process) => string.Create(CultureInfo.InvariantCulture, $"{jobName}/pulse/{process}");

    /// <summary>Returns null for a process that has sent no heartbeat.</summary>
    public static HeartbeatRecord? Parse(string? text)
    {
        if (text is null) return null;
        long[] fields = Array.ConvertAll(text.Split(' '), static field => long.Parse(field, CultureInfo.InvariantCulture));
        // A launcher also reads the heartbeats of earlier releases, which lack the last field.
        return new HeartbeatRecord(fields[0], new TimeSpan(fields[1]), new TimeSpan(fields.ElementAtOrDefault(2)));
    }

    public string Format() => string.Create(CultureInfo.InvariantCulture, $"{Timestamp} {OverdueAfter.Ticks} {KnownSilence.Ticks}");
}
