using System.Globalization;

namespace Skein.Collectives.Rendezvous;

/// <summary>A process's latest heartbeat in the store.</summary>
/// <param name="Stamp">Differs from that of the heartbeat before.</param>
/// <param name="Promised">The time after which the next heartbeat is overdue.</param>
/// <param name="KnownSilence">How long a listener has waited for the next heartbeat, which it notes for later listeners.</param>
internal sealed record Pulse(long Stamp, TimeSpan Promised, TimeSpan KnownSilence = default)
{
    public static string KeyOf(string job, int process) => string.Create(CultureInfo.InvariantCulture, $"{job}/pulse/{process}");

    /// <summary>Returns null for a process that has sent no heartbeat.</summary>
    public static Pulse? Parse(string? text)
    {
        if (text is null) return null;
        long[] fields = Array.ConvertAll(text.Split(' '), static field => long.Parse(field, CultureInfo.InvariantCulture));
        // A launcher also reads the heartbeats of earlier releases, which lack the last field.
        return new Pulse(fields[0], new TimeSpan(fields[1]), new TimeSpan(fields.ElementAtOrDefault(2)));
    }

    public string Format() => string.Create(CultureInfo.InvariantCulture, $"{Stamp} {Promised.Ticks} {KnownSilence.Ticks}");
}
