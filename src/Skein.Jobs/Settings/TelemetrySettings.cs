using System.Net;
using Skein.Hosting.Observability;

namespace Skein.Jobs.Settings;

/// <summary>The destinations of a running job's metrics.</summary>
/// <param name="PrometheusPort">The port of this machine's first rank; null for none.</param>
/// <param name="Collector">An OpenTelemetry collector; null for none.</param>
internal sealed record TelemetrySettings(int? PrometheusPort, Uri? Collector)
{
    private IPAddress Address { get; init; } = IPAddress.Loopback;

    /// <summary>Parses <c>--metrics-port</c>, <c>--metrics-listen</c> and <c>--otlp</c>.</summary>
    /// <exception cref="UsageException">The port is out of range, or the address or URL is invalid.</exception>
    public static TelemetrySettings Of(JobSpec spec)
    {
        int? port = spec.Check("--metrics-port").MetricsPort;
        var settings = new TelemetrySettings(port, null) { Address = ParseAddress(spec) };
        if (spec.Otlp is not { } text) return settings;
        // The command line is stored in the run directory and shown in process lists.
        if (text.Contains('@', StringComparison.Ordinal))
        {
            throw new UsageException("--otlp must not contain credentials: set them in OTEL_EXPORTER_OTLP_HEADERS");
        }

        return Uri.TryCreate(text, UriKind.Absolute, out Uri? url) && url.Scheme is "http" or "https"
            ? settings with { Collector = url }
            : throw new UsageException($"--otlp is '{text}': expected an http or https URL, for example http://localhost:4317");
    }

    /// <summary>Starts exporting the metrics of a process that is not a rank; null if there is no destination.</summary>
    public TelemetryExport? Start() => Start(null, 0);

    internal TelemetryExport? Start(ProcessGroupOptions place) => Start(place.Rank, place.LocalRank);

    /// <summary>Returns the arguments for another process of the job, by its index on this machine.</summary>
    internal IEnumerable<string> ToArguments(int index) =>
    [
        .. PrometheusPort is { } port ? (string[])["--metrics-port", $"{port + index}", "--metrics-listen", $"{Address}"] : [],
        .. Collector is not null ? (string[])["--otlp", Collector.ToString()] : [],
    ];

    private static IPAddress ParseAddress(JobSpec spec)
    {
        if (spec.MetricsListen is not { } text) return IPAddress.Loopback;
        if (spec.MetricsPort is null) throw new UsageException("--metrics-listen needs --metrics-port P");
        // The parser would take a port alone for an address, and drop one that follows brackets.
        bool hasPort = text.All(char.IsAsciiDigit) || text.Contains("]:", StringComparison.Ordinal);
        return !hasPort && IPAddress.TryParse(text, out IPAddress? address)
            ? address
            : throw new UsageException($"--metrics-listen is '{text}': expected an IP address without a port, for example 0.0.0.0");
    }

    private TelemetryExport? Start(int? rank, int index)
    {
        if (PrometheusPort is null && Collector is null) return null;
        // Checked here, because the machine that submits a job need not have its token.
        if (PrometheusPort is not null && MetricsServer.FindTokenProblem(Address) is { } problem) throw new UsageException(problem);
        return TelemetryExport.Start(rank, PrometheusPort + index, Collector, Address);
    }
}
