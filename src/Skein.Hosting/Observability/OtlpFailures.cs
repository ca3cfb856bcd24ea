using System.Diagnostics;
using System.Diagnostics.Tracing;
using Microsoft.Extensions.Logging;

namespace Skein.Hosting.Observability;

/// <summary>Logs the failures of the OTLP exporter, which reports them only to its event source. Thread-safe.</summary>
/// <param name="collector">The collector's address.</param>
/// <param name="logger">Receives at most one warning a minute.</param>
internal sealed class OtlpFailures(Uri collector, ILogger logger) : EventListener
{
    private const string Source = "OpenTelemetry-Exporter-OpenTelemetryProtocol";
    private static readonly TimeSpan Interval = TimeSpan.FromMinutes(1);

    // Without user and query, which may hold credentials.
    private readonly string address = $"{collector.Scheme}://{collector.Authority}";
    private readonly Lock gate = new();
    private long? lastWarning;

    /// <summary>Logs a failure, unless another has just been logged.</summary>
    public void Report(string reason)
    {
        lock (gate)
        {
            if (lastWarning is { } last && Stopwatch.GetElapsedTime(last) < Interval) return;
            lastWarning = Stopwatch.GetTimestamp();
        }

        logger.LogWarning(
            "cannot export telemetry to {Collector} ({Reason}); check that the collector is running and that OTEL_EXPORTER_OTLP_PROTOCOL "
            + "matches its port (grpc: 4317, http/protobuf: 4318)",
            address, reason);
    }

    protected override void OnEventSourceCreated(EventSource eventSource)
    {
        if (eventSource.Name == Source) EnableEvents(eventSource, EventLevel.Warning);
    }

    protected override void OnEventWritten(EventWrittenEventArgs eventData)
    {
        if (eventData.Message is null || eventData.Payload is null) return;
        string text = string.Format(CultureInfo.InvariantCulture, eventData.Message, [.. eventData.Payload.Select(Shorten)]);
        Report(text.TrimEnd('.', ' '));
    }

    // The payloads are endpoints, and exceptions with their stack traces.
    private string Shorten(object? value) =>
        $"{value}" is var text && Uri.TryCreate(text, UriKind.Absolute, out Uri? url) && url.Scheme is "http" or "https"
            ? address + url.AbsolutePath
            : text.Split('\n')[0].Trim();
}
