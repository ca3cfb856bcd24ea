using System.Diagnostics.Metrics;

namespace Skein.ParameterServer.Shards;

/// <summary>The instruments of parameter servers: the meter <c>Skein.ParameterServer</c>.</summary>
internal static class ServerInstruments
{
    private static readonly Meter Meter = new("Skein.ParameterServer");

    private static readonly InstrumentAdvice<long> Small = new() { HistogramBucketBoundaries = [0, 1, 2, 3, 5, 10, 20, 50, 100, 1000] };

    /// <summary>Told of each push.</summary>
    public static Histogram<long> Staleness { get; } = Meter.CreateHistogram<long>(
        "skein.server.staleness", "{update}", "Number of updates applied between a worker's pull and its push", null, Small);

    /// <summary>Told of each pull.</summary>
    public static Histogram<long> Lead { get; } = Meter.CreateHistogram<long>(
        "skein.server.lead", "{step}", "Number of steps by which a pulling worker was ahead of the slowest worker", null, Small);

    /// <summary>Told whenever something is taken from it.</summary>
    public static Gauge<int> Queue { get; } = Meter.CreateGauge<int>(
        "skein.server.queue", "{message}", "Number of messages queued at the server");

    /// <summary>Told whenever pulls are answered.</summary>
    public static Gauge<int> Waiting { get; } = Meter.CreateGauge<int>(
        "skein.server.waiting", "{worker}", "Number of workers whose pulls are blocked by slower workers");
}
