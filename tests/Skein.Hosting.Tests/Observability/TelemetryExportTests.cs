using System.Collections.Concurrent;
using System.Diagnostics.Metrics;
using System.Net;
using System.Net.Sockets;
using System.Text;
using System.Text.RegularExpressions;
using Skein.Hosting.Observability;
using Skein.TestKit;

namespace Skein.Hosting.Tests.Observability;

/// <summary>The exporter is configured by environment variables, which belong to the whole process.</summary>
[Collection(nameof(RunsAlone))]
public sealed class TelemetryExportTests : IDisposable
{
    private const string Protocol = "OTEL_EXPORTER_OTLP_PROTOCOL", Endpoint = "OTEL_EXPORTER_OTLP_ENDPOINT";

    private readonly RecordingLogger logger = new();
    private readonly Meter meter = new("Skein.Test");

    public TelemetryExportTests()
    {
        ClearVariables();
        meter.CreateObservableGauge("skein.test.answer", static () => 42);
    }

    public void Dispose()
    {
        meter.Dispose();
        ClearVariables();
    }

    [Fact]
    public void A_port_that_is_in_use_is_named()
    {
        using var other = new TcpListener(IPAddress.Loopback, 0);
        other.Start();
        int port = ((IPEndPoint)other.LocalEndpoint).Port;
        IOException error = Assert.Throws<IOException>(() => TelemetryExport.Start(0, port, null, IPAddress.Loopback));
        Assert.Contains($"{port}", error.Message, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("127.0.0.1")]
    [InlineData("localhost")]
    public async Task Metrics_are_served_under_both_loopback_names(string host) =>
        Assert.Matches(@"(?m)^skein_test_answer\S* 42", await ScrapeAsync(host));

    [Fact]
    public async Task Every_kind_of_instrument_has_its_Prometheus_name_and_values()
    {
        meter.CreateObservableCounter("skein.test.sent", static () => 5_000_000_000, "By", "Two\nlines");
        meter.CreateObservableUpDownCounter("skein.test.queue", static () => -3, "{message}");
        KeyValuePair<string, object?> run = new("skein.run", "C:\\a \"b\"\n");
        meter.CreateObservableGauge("skein.test.loss", () => new Measurement<double>(double.PositiveInfinity, run), "1");
        InstrumentAdvice<double> advice = new() { HistogramBucketBoundaries = [1e-5, 0.5, 2] };
        Histogram<double> durations = meter.CreateHistogram("skein.test.duration", "s", "Waits", tags: null, advice);

        string text = await ScrapeAsync(measure: () => Array.ForEach([0.25, 0.5, 1, 8], durations.Record));

        Assert.Equal(
            """
            # TYPE skein_test_answer gauge
            skein_test_answer{otel_scope_name="Skein.Test"} 42
            # TYPE skein_test_duration_seconds histogram
            skein_test_duration_seconds_bucket{otel_scope_name="Skein.Test",le="1e-05"} 0
            skein_test_duration_seconds_bucket{otel_scope_name="Skein.Test",le="0.5"} 2
            skein_test_duration_seconds_bucket{otel_scope_name="Skein.Test",le="2.0"} 3
            skein_test_duration_seconds_bucket{otel_scope_name="Skein.Test",le="+Inf"} 4
            skein_test_duration_seconds_sum{otel_scope_name="Skein.Test"} 9.75
            skein_test_duration_seconds_count{otel_scope_name="Skein.Test"} 4
            # TYPE skein_test_loss gauge
            skein_test_loss{otel_scope_name="Skein.Test",skein_run="C:\\a \"b\"\n"} +Inf
            # TYPE skein_test_queue gauge
            skein_test_queue{otel_scope_name="Skein.Test"} -3
            # TYPE skein_test_sent_bytes_total counter
            skein_test_sent_bytes_total{otel_scope_name="Skein.Test"} 5000000000
            """.ReplaceLineEndings("\n"),
            string.Join('\n', Regex.Matches(text, "(?m)^(# TYPE )?skein_test_.*")));
        Assert.Contains("# HELP skein_test_sent_bytes_total Two\\nlines\n", text);
    }

    [Theory]
    [InlineData(null, null, "skein")]
    [InlineData("OTEL_SERVICE_NAME", "fraud-model", "fraud-model")]
    [InlineData("OTEL_RESOURCE_ATTRIBUTES", "service.name=fraud-model", "fraud-model")]
    public async Task The_service_name_is_the_users(string? variable, string? value, string name)
    {
        if (variable is not null) Environment.SetEnvironmentVariable(variable, value);
        Assert.Equal(name, Attribute(await ScrapeAsync(), "service_name"));
    }

    [Theory]
    [InlineData(null)]
    [InlineData("short")]
    public void Other_hosts_are_not_served_without_a_token(string? token)
    {
        Environment.SetEnvironmentVariable(MetricsServer.TokenVariable, token);
        Assert.Throws<InvalidOperationException>(static () => TelemetryExport.Start(0, LoopbackPorts.Free(), null, IPAddress.Any));
    }

    [Theory]
    [InlineData("0123456789abcdef\n", "0123456789abcdef", HttpStatusCode.OK)]
    [InlineData("0123456789abcdef", "0123456789abcdeX", HttpStatusCode.Unauthorized)]
    [InlineData("0123456789abcdef", null, HttpStatusCode.Unauthorized)]
    [InlineData(null, null, HttpStatusCode.Forbidden)]
    public async Task A_request_under_another_name_needs_the_token(string? token, string? sent, HttpStatusCode status)
    {
        Environment.SetEnvironmentVariable(MetricsServer.TokenVariable, token);
        int port = LoopbackPorts.Free();
        using TelemetryExport? export = TelemetryExport.Start(0, port, null, IPAddress.Loopback);
        using var client = new HttpClient(new SocketsHttpHandler { UseProxy = false });
        client.DefaultRequestHeaders.Host = "pod.example";
        if (sent is not null) client.DefaultRequestHeaders.Authorization = new("Bearer", sent);
        using HttpResponseMessage response = await client.GetAsync($"http://127.0.0.1:{port}/metrics");
        Assert.Equal(status, response.StatusCode);
    }

    [Fact]
    public async Task The_same_rank_of_two_jobs_has_two_instance_ids()
    {
        string first = await ScrapeAsync(), second = await ScrapeAsync();
        Assert.NotEqual(Attribute(first, "service_instance_id"), Attribute(second, "service_instance_id"));
        Assert.Equal(("3", "3"), (Attribute(first, "skein_rank"), Attribute(second, "skein_rank")));
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(200)]
    [InlineData(401)]
    [InlineData(503)]
    public async Task An_export_is_logged_only_if_the_collector_rejects_it(int status)
    {
        Environment.SetEnvironmentVariable(Protocol, "http/protobuf");
        Environment.SetEnvironmentVariable("OTEL_SERVICE_NAME", "fraud-model");
        string others = $"http://127.0.0.1:{LoopbackPorts.Free()}/";
        Environment.SetEnvironmentVariable(Endpoint, others);
        var address = new Uri($"http://127.0.0.1:{LoopbackPorts.Free()}/");
        using var collector = new HttpListener { Prefixes = { address.AbsoluteUri } };
        collector.Start();
        var bodies = new ConcurrentQueue<string>();
        _ = Task.Run(async () =>
        {
            while (collector.IsListening)
            {
                HttpListenerContext context = await collector.GetContextAsync();
                using var body = new StreamReader(context.Request.InputStream, Encoding.Latin1);
                bodies.Enqueue($"{context.Request.RawUrl} {await body.ReadToEndAsync()}");
                context.Response.StatusCode = status;
                context.Response.Close();
            }
        });
        await Task.Run(() => TelemetryExport.Start(0, null, address, logger).Dispose());
        Assert.Contains(bodies, static body => Regex.IsMatch(body, "(?s)^/v1/metrics .*fraud-model.*skein.test.answer"));
        Assert.Equal(others, Environment.GetEnvironmentVariable(Endpoint));
        if (status == 200) Assert.Empty(logger.Warnings);
        else Assert.Contains($"{status}", Assert.Single(logger.Warnings).Replace(address.Authority, ""));
    }

    [Theory]
    [InlineData("grpc")]
    [InlineData("http/protobuf")]
    public async Task A_collector_that_is_down_is_logged_once_while_the_job_runs(string protocol)
    {
        Environment.SetEnvironmentVariable(Protocol, protocol);
        Environment.SetEnvironmentVariable("OTEL_METRIC_EXPORT_INTERVAL", "50");
        // Bound but not listening: connections are refused, and no other process can take the port.
        using var closed = new Socket(AddressFamily.InterNetwork, SocketType.Stream, ProtocolType.Tcp);
        closed.Bind(new IPEndPoint(IPAddress.Loopback, 0));
        using (TelemetryExport.Start(0, null, new Uri($"http://me:hunter2@{closed.LocalEndPoint}"), logger)) await logger.WarningsAsync(1);
        string warning = Assert.Single(logger.Warnings);
        Assert.Contains($"{closed.LocalEndPoint}", warning);
        Assert.DoesNotContain("hunter2", warning);
        Assert.Null(Environment.GetEnvironmentVariable(Endpoint));
    }

    private static void ClearVariables()
    {
        Environment.SetEnvironmentVariable(MetricsServer.TokenVariable, null);
        foreach (string name in Environment.GetEnvironmentVariables().Keys)
        {
            if (name.StartsWith("OTEL_", StringComparison.Ordinal)) Environment.SetEnvironmentVariable(name, null);
        }
    }

    private static string Attribute(string metrics, string name) =>
        Assert.Single(Regex.Matches(metrics, $"(?m)^target_info.*[{{,]{name}=\"([^\"]+)\"")).Groups[1].Value;

    private static async Task<string> ScrapeAsync(string host = "127.0.0.1", Action? measure = null)
    {
        int port = LoopbackPorts.Free();
        using TelemetryExport? export = TelemetryExport.Start(3, port, null, IPAddress.Loopback);
        measure?.Invoke();
        using var client = new HttpClient(new SocketsHttpHandler { UseProxy = false });
        return await client.GetStringAsync($"http://{host}:{port}/metrics");
    }
}
