namespace Skein.Collectives.Membership;

/// <summary>The value that a process of an elastic job writes to the rendezvous store with each <see cref="Heartbeat"/>.</summary>
/// <param name="Timestamp">The sender's clock reading. Readers only test whether it has changed, so clocks need not agree.</param>
/// <param name="OverdueAfter">The time after which the next heartbeat is overdue.</param>
/// <param name="KnownSilence">
/// The time that a reader has already waited for the next heartbeat. The reader writes it back, so that later readers need not wait again.
/// </param>
internal sealed record HeartbeatRecord(long Timestamp, TimeSpan OverdueAfter, TimeSpan KnownSilence = default)
{
    public static string KeyOf(string jobName, int process) => string.Create(CultureInfo.InvariantCulture, $"{jobName}/pulse/{process}");

    /// <summary>Parses a stored heartbeat. Returns null for a process that has sent none.</summary>
    public static HeartbeatRecord? Parse(string? text)
    {
        if (text is null) return null;
        long[] fields = Array.ConvertAll(text.Split(' '), static field => long.Parse(field, CultureInfo.InvariantCulture));
        return new HeartbeatRecord(fields[0], new TimeSpan(fields[1]), new TimeSpan(fields[2]));
    }

    public string Format() => string.Create(CultureInfo.InvariantCulture, $"{Timestamp} {OverdueAfter.Ticks} {KnownSilence.Ticks}");
}
