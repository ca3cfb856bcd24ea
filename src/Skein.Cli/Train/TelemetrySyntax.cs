using System.CommandLine;
using Skein.Collectives;
using Skein.Hosting.Observability;

namespace Skein.Cli.Train;

/// <summary>The options that hand a training's measurements on while it runs.</summary>
internal static class TelemetrySyntax
{
    private const int LargestPort = 65_535;

    public static readonly Option<int?> MetricsPort = NewOption.Number<int?>(
        "--metrics-port", "P",
        "Serve Prometheus metrics at http://localhost:P/metrics; local rank N uses port P+N");
    public static readonly Option<string?> Collector = NewOption.Text(
        "--otlp", "URL", "Send metrics and traces to this OpenTelemetry collector, for example http://localhost:4317");

    public static IReadOnlyList<Option> All { get; } = [MetricsPort, Collector];

    /// <summary>Reads the options.</summary>
    /// <exception cref="UsageException">Something is out of range, or no address.</exception>
    public static TelemetrySettings Read(ParseResult parsed)
    {
        int? port = parsed.GetValue(MetricsPort) is { } asked ? (int)Usage.Within(MetricsPort.Name, asked, 1, LargestPort) : null;
        if (parsed.GetValue(Collector) is not { } text) return new TelemetrySettings(port, null);
        // The command line is stored in the run directory and shown in process lists.
        if (text.Contains('@', StringComparison.Ordinal))
        {
            throw new UsageException($"{Collector.Name} must not contain credentials: set them in OTEL_EXPORTER_OTLP_HEADERS");
        }

        return Uri.TryCreate(text, UriKind.Absolute, out Uri? url) && url.Scheme is "http" or "https"
            ? new TelemetrySettings(port, url)
            : throw new UsageException($"{Collector.Name} is '{text}': expected an http or https URL, for example http://localhost:4317");
    }
}

/// <summary>The receivers of a training's measurements.</summary>
/// <param name="PrometheusPort">That of the machine's first rank; null for none.</param>
/// <param name="Collector">An OpenTelemetry collector; null for none.</param>
internal sealed record TelemetrySettings(int? PrometheusPort, Uri? Collector)
{
    /// <summary>Begins to hand on those of a rank; null where nobody gets them.</summary>
    public TelemetryExport? Start(ProcessGroupOptions place) => Start(place.Rank, place.LocalRank);

    /// <summary>Begins to hand on those of a process that is no rank.</summary>
    public TelemetryExport? Start() => Start(null, 0);

    /// <summary>Returns the options of another process of the same job on this machine.</summary>
    /// <param name="place">Its number among them.</param>
    public IEnumerable<string> ToArguments(int place) =>
    [
        .. PrometheusPort is { } port ? (string[])[TelemetrySyntax.MetricsPort.Name, $"{port + place}"] : [],
        .. Collector is not null ? (string[])[TelemetrySyntax.Collector.Name, Collector.ToString()] : [],
    ];

    private TelemetryExport? Start(int? rank, int place) =>
        PrometheusPort is null && Collector is null ? null : TelemetryExport.Start(rank, PrometheusPort + place, Collector);
}
