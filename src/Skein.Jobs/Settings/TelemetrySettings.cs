using System.ComponentModel;
using Skein.Collectives;
using Skein.Hosting.Observability;

namespace Skein.Jobs;

/// <summary>The destinations of a running job's metrics.</summary>
/// <param name="PrometheusPort">The port of this machine's first rank; null for none.</param>
/// <param name="Collector">An OpenTelemetry collector; null for none.</param>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed record TelemetrySettings(int? PrometheusPort, Uri? Collector)
{
    /// <summary>Parses <c>--metrics-port</c> and <c>--otlp</c>.</summary>
    /// <exception cref="UsageException">The port is out of range, or the URL is invalid.</exception>
    public static TelemetrySettings Of(JobSpec spec)
    {
        int? port = spec.Check("--metrics-port").MetricsPort;
        if (spec.Otlp is not { } text) return new TelemetrySettings(port, null);
        // The command line is stored in the run directory and shown in process lists.
        if (text.Contains('@', StringComparison.Ordinal))
        {
            throw new UsageException("--otlp must not contain credentials: set them in OTEL_EXPORTER_OTLP_HEADERS");
        }

        return Uri.TryCreate(text, UriKind.Absolute, out Uri? url) && url.Scheme is "http" or "https"
            ? new TelemetrySettings(port, url)
            : throw new UsageException($"--otlp is '{text}': expected an http or https URL, for example http://localhost:4317");
    }

    /// <summary>Starts exporting the metrics of a process that is not a rank; null if there is no destination.</summary>
    public TelemetryExport? Start() => Start(null, 0);

    internal TelemetryExport? Start(ProcessGroupOptions place) => Start(place.Rank, place.LocalRank);

    /// <summary>Returns the arguments for another process of the job, by its index on this machine.</summary>
    internal IEnumerable<string> ToArguments(int index) =>
    [
        .. PrometheusPort is { } port ? (string[])["--metrics-port", $"{port + index}"] : [],
        .. Collector is not null ? (string[])["--otlp", Collector.ToString()] : [],
    ];

    private TelemetryExport? Start(int? rank, int index) =>
        PrometheusPort is null && Collector is null ? null : TelemetryExport.Start(rank, PrometheusPort + index, Collector);
}
