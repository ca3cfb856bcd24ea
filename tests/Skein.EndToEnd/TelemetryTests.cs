using System.Collections.Concurrent;
using System.Net;
using System.Net.Sockets;
using System.Text;

namespace Skein.EndToEnd;

/// <summary>Ranks and servers hand on what they measure while they train.</summary>
public sealed class TelemetryTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-telemetry-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task Prometheus_reads_every_rank_and_server_and_a_collector_gets_metrics_and_traces()
    {
        (int metrics, int otlp) = (FreePorts(3), FreePorts(1));
        var received = new ConcurrentDictionary<string, string>();
        using var collector = new HttpListener { Prefixes = { $"http://127.0.0.1:{otlp}/" } };
        collector.Start();
        Task serving = ServeAsync(collector, received);
        string run = Path.Combine(directory, "run");
        await using (var job = SkeinProcess.Start(
            [("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"), ("OTEL_METRIC_EXPORT_INTERVAL", "500")],
            "train", "digits", "--workers", "2", "--batch-size", "48", "--epochs", "1000000", "--run-dir", run,
            "--strategy", "parameter-server", "--aggregate", "2", "--straggler", "0:30",
            "--metrics-port", $"{metrics}", "--otlp", $"http://127.0.0.1:{otlp}"))
        {
            await TrainingResult.FirstStepAsync(run);
            using var client = new HttpClient();
            using var limit = new CancellationTokenSource(TimeSpan.FromSeconds(30));
            foreach (int rank in (int[])[0, 1])
            {
                string text = "";
                while (!text.Contains("skein_training_loss", StringComparison.Ordinal))
                {
                    text = await client.GetStringAsync($"http://localhost:{metrics + rank}/metrics", limit.Token);
                }

                Assert.Matches(@"skein_training_phase_time_seconds_total\{[^}]*skein_training_phase=""backward""[^}]*\} [0-9.]+", text);
                Assert.Matches(@"skein_collective_duration_seconds_count\{[^}]*skein_collective_name=""\w+""", text);
                Assert.Matches(@"skein_training_native_memory_bytes\S* [1-9]\d{6}", text);
                // Most collectives take less than a millisecond, and all would be in one of the usual buckets.
                Assert.Contains("le=\"0.001\"", text, StringComparison.Ordinal);
            }

            using PrometheusServer? prometheus = PrometheusServer.Start(metrics, metrics + 1, metrics + 2);
            if (prometheus is not null)
            {
                Assert.Equal(3, (await prometheus.ReadAsync("up", 3)).Sum());
                Assert.All(await prometheus.ReadAsync("skein_training_loss", 2), static loss => Assert.InRange(loss, 1e-9, 10));
                Assert.True(Assert.Single(await prometheus.ReadAsync("skein_server_staleness_count", 1)) > 0);
            }

            while (received.Count < 2) await Task.Delay(50, limit.Token);
        }

        collector.Stop();
        await serving;
        Assert.Contains("skein.training.loss", received["/v1/metrics"], StringComparison.Ordinal);
        Assert.Contains("skein.training.step", received["/v1/traces"], StringComparison.Ordinal);
    }

    private static async Task ServeAsync(HttpListener listener, ConcurrentDictionary<string, string> received)
    {
        while (true)
        {
            try
            {
                HttpListenerContext context = await listener.GetContextAsync();
                using (var body = new StreamReader(context.Request.InputStream, Encoding.Latin1))
                {
                    string text = await body.ReadToEndAsync();
                    received.AddOrUpdate(context.Request.Url!.AbsolutePath, text, (_, before) => before + text);
                }

                context.Response.Close();
            }
            catch (Exception error) when (error is HttpListenerException or ObjectDisposedException)
            {
                return;
            }
        }
    }

    // The first of so many that follow each other.
    private static int FreePorts(int count)
    {
        while (true)
        {
            var taken = new List<TcpListener>();
            try
            {
                for (int i = 0; i < count; i++)
                {
                    taken.Add(new TcpListener(IPAddress.Loopback, i == 0 ? 0 : ((IPEndPoint)taken[0].LocalEndpoint).Port + i));
                    taken[^1].Start();
                }

                return ((IPEndPoint)taken[0].LocalEndpoint).Port;
            }
            catch (SocketException)
            {
                // The next one is another's.
            }
            finally
            {
                taken.ForEach(static listener => listener.Stop());
            }
        }
    }
}
