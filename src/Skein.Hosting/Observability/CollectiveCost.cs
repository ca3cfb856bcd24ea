namespace Skein.Hosting.Observability;

/// <summary>
/// The time that collectives of a run take by themselves, once all ranks are there: a time for each, and one for its bytes.
/// </summary>
/// <param name="Latency">In seconds.</param>
/// <param name="BytesPerSecond">Of the buffer that the ranks agree on.</param>
/// <param name="Bytes">The size of what most of the bytes are sent with.</param>
internal sealed record CollectiveCost(double Latency, double BytesPerSecond, double Bytes)
{
    private const int FewestCalls = 20;
    private const long Tiny = 256;
    private const long Small = 4 << 10;
    private const long Large = 64 << 10;

    /// <summary>Whether enough calls were large to tell the bandwidth from the latency reliably.</summary>
    public bool HasLargeCalls { get; private init; }

    /// <summary>Learns it from the last calls of all ranks; null where too few are recorded.</summary>
    public static CollectiveCost? Of(IReadOnlyList<FlightRecording> recordings)
    {
        // Who comes last waits for nobody.
        (double Bytes, double Seconds)[] calls =
        [
            .. recordings.SelectMany(static rank => rank.Entries).Where(static call => call is { State: CallState.Done, Ended: not null })
                .GroupBy(static call => (call.Group, call.Sequence)).Where(static ranks => ranks.Count() > 1)
                .Select(static ranks => ((double)ranks.First().Bytes, ranks.Min(static call => (call.Ended!.Value - call.Began) / 1e9))),
        ];
        bool hasLargeCalls = calls.Count(static call => call.Bytes >= Large) >= FewestCalls;
        // Compressed buckets, and those of a small model, are never large.
        long small = hasLargeCalls ? Small : Tiny;
        (double Bytes, double Seconds)[] loaded = [.. calls.Where(call => hasLargeCalls ? call.Bytes >= Large : call.Bytes > small)];
        if (loaded.Length < FewestCalls) return null;
        double latency = Median(calls.Where(call => call.Bytes <= small).Select(static call => call.Seconds));
        double seconds = loaded.Sum(call => Math.Max(call.Seconds - latency, call.Seconds / 10));
        double bytes = loaded.Sum(static call => call.Bytes);
        return new CollectiveCost(latency, bytes / seconds, bytes / loaded.Length) { HasLargeCalls = hasLargeCalls };
    }

    /// <summary>Returns the part of the time that is left with so many times the calls, and so many times the bytes.</summary>
    public double Left(double calls, double bytes)
    {
        double transfer = Bytes / BytesPerSecond;
        return ((calls * Latency) + (bytes * transfer)) / (Latency + transfer);
    }

    private static double Median(IEnumerable<double> values)
    {
        double[] sorted = [.. values.Order()];
        return sorted.Length == 0 ? 0 : sorted[sorted.Length / 2];
    }
}
