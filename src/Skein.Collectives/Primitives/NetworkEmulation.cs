using Skein.Core.Units;

namespace Skein.Collectives.Primitives;

/// <summary>
/// Emulates a slow network without special privileges: it limits each rank's total outgoing bandwidth and adds a fixed latency. Immutable.
/// </summary>
/// <param name="BytesPerSecond">The rate at which a rank's bytes leave, above 0; infinity for no limit.</param>
/// <param name="Latency">The one-way delay, from 0 to one minute.</param>
internal sealed record NetworkEmulation(double BytesPerSecond, TimeSpan Latency)
{
    private static readonly TimeSpan LongestLatency = TimeSpan.FromMinutes(1);

    /// <summary>Reads <c>--emulate-bandwidth</c> and <c>--emulate-latency</c>; null when both are null.</summary>
    /// <param name="bandwidth">
    /// Bits per second with a unit, as in <c>100Mbit</c>; <c>bit</c>, <c>Kbit</c>, <c>Mbit</c> and <c>Gbit</c> count in powers
    /// of 1000.
    /// </param>
    /// <param name="latency">With a unit, as in <c>20ms</c>; <c>us</c>, <c>ms</c>, <c>s</c> or <c>min</c>.</param>
    /// <exception cref="FormatException">The text is malformed.</exception>
    public static NetworkEmulation? Parse(string? bandwidth, string? latency)
    {
        if (bandwidth is null && latency is null) return null;
        double rate = bandwidth is null ? double.PositiveInfinity : Quantity.ParseBytesPerSecond(bandwidth) ?? 0;
        if (rate <= 0)
        {
            throw new FormatException(
                $"the emulated bandwidth is '{bandwidth}': expected a positive rate with a unit (bit, Kbit, Mbit or Gbit per second), for "
                + "example 100Mbit");
        }

        double seconds = latency is null ? 0 : Quantity.ParseSeconds(latency) ?? -1;
        if (seconds < 0 || seconds > LongestLatency.TotalSeconds)
        {
            throw new FormatException(
                $"the emulated latency is '{latency}': expected at most one minute, with a unit (us, ms, s or min), for example 20ms");
        }

        return new NetworkEmulation(rate, TimeSpan.FromTicks((long)Math.Round(seconds * TimeSpan.TicksPerSecond)));
    }
}
