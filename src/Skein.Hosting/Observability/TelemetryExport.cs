using Microsoft.Extensions.Configuration;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Logging;
using OpenTelemetry;
using OpenTelemetry.Metrics;
using OpenTelemetry.Resources;
using OpenTelemetry.Trace;

namespace Skein.Hosting.Observability;

/// <summary>
/// Exports the metrics and traces of Skein and the .NET runtime with OpenTelemetry: serves a Prometheus endpoint, pushes to an OTLP
/// collector, or both. A failed export is logged to standard error and never stops training.
/// </summary>
/// <remarks>
/// A failed export is logged at most once a minute per process. Of steps shorter than 0.2 s, only a sample is traced. Duration histograms
/// are updated after every 64 measurements, and whenever an exporter reads them.
/// <c>skein.rank</c> and <c>skein.job.id</c> identify each process. <c>OTEL_SERVICE_NAME</c>, <c>OTEL_RESOURCE_ATTRIBUTES</c>,
/// <c>OTEL_EXPORTER_OTLP_PROTOCOL</c>, <c>OTEL_EXPORTER_OTLP_HEADERS</c> and <c>OTEL_METRIC_EXPORT_INTERVAL</c> apply. Steps and
/// checkpoints are spans of the activity source <c>Skein.Training</c>. Parameter servers serve their metrics on the ports after the last
/// rank's.
/// </remarks>
internal sealed class TelemetryExport : IDisposable
{
    private const string Endpoint = "OTEL_EXPORTER_OTLP_ENDPOINT";
    private const int FinalExportMilliseconds = 5000;
    private static readonly string[] Names = ["Skein.*", "System.Runtime"];

    private readonly MeterProvider metrics;
    private readonly TracerProvider? traces;
    private readonly OtlpFailures? failures;
    private MetricsServer? server;
    private bool isDisposed;

    private TelemetryExport(MeterProvider metrics, TracerProvider? traces, OtlpFailures? failures) =>
        (this.metrics, this.traces, this.failures) = (metrics, traces, failures);

    /// <summary>Starts exporting. Returns null if neither a port nor a collector is given.</summary>
    /// <param name="rank">This process's rank; null for a process without one.</param>
    /// <param name="prometheusPort">The port that serves <c>/metrics</c>; null for none.</param>
    /// <param name="collector">The URL of an OTLP collector; null for none. The standard <c>OTEL_</c> variables apply.</param>
    /// <param name="prometheusAddress">Any but loopback needs a bearer token in <c>SKEIN_METRICS_TOKEN</c>.</param>
    /// <exception cref="IOException">The port is in use, or the address is not this machine's.</exception>
    /// <exception cref="InvalidOperationException">The token is missing, or has fewer than 16 characters.</exception>
    public static TelemetryExport? Start(int? rank, int? prometheusPort, Uri? collector, IPAddress prometheusAddress)
    {
        if (prometheusPort is null && collector is null) return null;
        IPEndPoint? listen = prometheusPort is { } port ? new(prometheusAddress, port) : null;
        return Start(rank, listen, collector, LauncherEnvironment.CreateLogger());
    }

    /// <summary>Exports the remaining data, waiting up to 5 s each for metrics and traces, and stops.</summary>
    public void Dispose()
    {
        if (isDisposed) return;
        isDisposed = true;
        server?.Dispose();
        bool isComplete = metrics.Shutdown(FinalExportMilliseconds) & (traces?.Shutdown(FinalExportMilliseconds) ?? true);
        if (!isComplete) failures?.Report($"the final export did not succeed within {FinalExportMilliseconds / 1000} s");
        metrics.Dispose();
        traces?.Dispose();
        failures?.Dispose();
    }

    internal static TelemetryExport Start(int? rank, IPEndPoint? listen, Uri? collector, ILogger logger)
    {
        ResourceBuilder resource = DescribeProcess(rank);
        MeterProviderBuilder metrics = Sdk.CreateMeterProviderBuilder().SetResourceBuilder(resource).AddMeter(Names);
        PrometheusExporter? prometheus = listen is null ? null : new();
        if (prometheus is not null) metrics.AddReader(prometheus.Reader);

        TracerProvider? traces = null;
        OtlpFailures? failures = null;
        if (collector is not null)
        {
            failures = new OtlpFailures(collector, logger);
            // Only an endpoint under this key gets the path of each signal appended. The process's own variables stay unchanged.
            IConfiguration settings = new ConfigurationBuilder()
                .AddEnvironmentVariables()
                .AddInMemoryCollection([new(Endpoint, collector.ToString())])
                .Build();
            metrics.ConfigureServices(services => services.AddSingleton(settings)).AddOtlpExporter();
            traces = Sdk.CreateTracerProviderBuilder().SetResourceBuilder(resource).AddSource(Names)
                .ConfigureServices(services => services.AddSingleton(settings)).AddOtlpExporter().Build();
        }

        var export = new TelemetryExport(metrics.Build(), traces, failures);
        try
        {
            if (prometheus is not null) export.server = new MetricsServer(prometheus, listen!);
            return export;
        }
        catch
        {
            export.Dispose();
            throw;
        }
    }

    // Later sources override earlier ones, so the user's variables come last.
    private static ResourceBuilder DescribeProcess(int? rank)
    {
        var attributes = new Dictionary<string, object> { ["host.name"] = Environment.MachineName };
        if (rank is { } number) attributes["skein.rank"] = number;
        if (Environment.GetEnvironmentVariable("SKEIN_JOB_ID") is { Length: > 0 } job) attributes["skein.job.id"] = job;
        return ResourceBuilder.CreateEmpty()
            .AddService("skein", serviceInstanceId: Guid.NewGuid().ToString())
            .AddAttributes(attributes)
            .AddTelemetrySdk()
            .AddEnvironmentVariableDetector();
    }
}
