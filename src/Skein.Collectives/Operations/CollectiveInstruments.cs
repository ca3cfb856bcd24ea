using System.Diagnostics.Metrics;

namespace Skein.Collectives.Operations;

/// <summary>The instruments of collectives: the meter <c>Skein.Collectives</c>. Thread-safe.</summary>
/// <remarks>
/// Durations are handed on in batches, and whenever the sizes are observed, as an exporter does before it reads: between two steps of a
/// training nothing of a listener stays in the processor's caches.
/// </remarks>
internal static class CollectiveInstruments
{
    private const string Tag = "skein.collective.name";
    private const string PeerTag = "skein.link.peer";
    private const int Batch = 64;
    private static readonly Meter Meter = new("Skein.Collectives");
    private static readonly Lock Gate = new();
    private static readonly List<(CollectiveCode Code, long Bytes, double Seconds)> Calls = new(Batch);
    private static readonly Dictionary<CollectiveCode, long> Totals = [];

    private static readonly Histogram<double> Duration = Meter.CreateHistogram<double>(
        "skein.collective.duration", "s", "Time this rank spent in a collective, including waiting for other ranks", null,
        new InstrumentAdvice<double>
        {
            HistogramBucketBoundaries = [1e-5, 3e-5, 1e-4, 3e-4, 1e-3, 3e-3, 0.01, 0.03, 0.1, 0.3, 1, 3, 10, 30],
        });
    private static readonly ObservableCounter<long> Bytes = Meter.CreateObservableCounter(
        "skein.collective.size", Sizes, "By", "Total size of the buffers passed to collectives");
    private static readonly Counter<long> LinkBytes = Meter.CreateCounter<long>(
        "skein.link.io", "By", "Bytes this rank sent to another rank over TCP");
    private static readonly Counter<double> LinkTime = Meter.CreateCounter<double>(
        "skein.link.busy", "s", "Time the TCP link to another rank was busy sending");

    /// <summary>True if anybody listens.</summary>
    public static bool AreHeard => Duration.Enabled || Bytes.Enabled;

    /// <summary>Tells of a call that is over.</summary>
    public static void Record(CollectiveCall call, double seconds)
    {
        lock (Gate)
        {
            Calls.Add((call.Code, call.Count * call.ElementSize, seconds));
            if (Calls.Count == Batch) HandOn();
        }
    }

    /// <summary>Tells of what has gone to another rank since the last time.</summary>
    public static void RecordLink(int peer, long bytes, double seconds)
    {
        var name = new KeyValuePair<string, object?>(PeerTag, peer);
        LinkBytes.Add(bytes, name);
        LinkTime.Add(seconds, name);
    }

    private static IEnumerable<Measurement<long>> Sizes()
    {
        lock (Gate)
        {
            HandOn();
            return [.. Totals.Select(static total => new Measurement<long>(total.Value, NameOf(total.Key)))];
        }
    }

    private static void HandOn()
    {
        foreach ((CollectiveCode code, long bytes, double seconds) in Calls)
        {
            Duration.Record(seconds, NameOf(code));
            Totals[code] = Totals.GetValueOrDefault(code) + bytes;
        }

        Calls.Clear();
    }

    private static KeyValuePair<string, object?> NameOf(CollectiveCode code) => new(Tag, Enum.GetName(code));
}
