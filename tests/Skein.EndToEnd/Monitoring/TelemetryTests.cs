using System.Collections.Concurrent;
using System.Diagnostics;
using System.Globalization;
using System.Net;
using System.Text;
using System.Text.Json;
using System.Text.RegularExpressions;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Ranks and servers hand on what they measure while they train.</summary>
[Trait("Workers", "Cold")]
public sealed class TelemetryTests(TrainingRuns runs) : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-telemetry-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task Prometheus_reads_every_rank_and_server_and_a_collector_gets_metrics_and_traces()
    {
        (int metrics, int otlp) = (LoopbackPorts.Free(3)[0], LoopbackPorts.Free());
        var received = new ConcurrentDictionary<string, string>();
        using var collector = new HttpListener { Prefixes = { $"http://127.0.0.1:{otlp}/" } };
        collector.Start();
        Task serving = ServeAsync(collector, received);
        string run = Path.Combine(directory, "run");
        bool isScraped;
        await using (var job = SkeinProcess.Start(
            [("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"), ("OTEL_METRIC_EXPORT_INTERVAL", "500")],
            "train", "digits", "--workers", "2", "--batch-size", "48", "--epochs", "1000000", "--run-dir", run,
            "--strategy", "parameter-server", "--aggregate", "2", "--straggler", "0:30",
            "--metrics-port", $"{metrics}", "--otlp", $"http://127.0.0.1:{otlp}"))
        {
            await TrainingResult.FirstStepAsync(run);
            foreach (int rank in (int[])[0, 1])
            {
                string text = await ScrapeAsync(metrics + rank, static text => Sum(text, "skein_training_loss") > 0);
                Assert.Matches(@"skein_training_phase_time_seconds_total\{[^}]*skein_training_phase=""backward""[^}]*\} [0-9.]+", text);
                Assert.Matches(@"skein_collective_duration_seconds_count\{[^}]*skein_collective_name=""\w+""", text);
                Assert.Matches(@"skein_training_native_memory_bytes\S* [1-9]\d{6}", text);
                // Most collectives take less than a millisecond, and all would be in one of the usual buckets.
                Assert.Contains("le=\"0.001\"", text, StringComparison.Ordinal);
            }

            using PrometheusServer? prometheus = PrometheusServer.Start(metrics, metrics + 1, metrics + 2);
            isScraped = prometheus is not null;
            if (prometheus is not null)
            {
                // On a busy machine, a scrape may time out, and its target counts as down until the next one.
                Assert.Equal(3, (await prometheus.ReadAsync("up == 1", 3)).Sum());
                Assert.All(await prometheus.ReadAsync("skein_training_loss", 2), static loss => Assert.InRange(loss, 1e-9, 10));
                Assert.True(Assert.Single(await prometheus.ReadAsync("skein_server_staleness_count", 1)) > 0);
            }

            await WaitForExportAsync(received, "/v1/metrics", "skein.training.loss");
            await WaitForExportAsync(received, "/v1/traces", "skein.training.step");
        }

        // After Stop, disposing would bind the port again, which another test may have taken.
        collector.Close();
        await serving;
        Assert.SkipUnless(isScraped, "Prometheus is not installed (Debian: apt-get install prometheus)");
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task An_elastic_job_counts_who_went_and_came_what_it_saved_and_what_went_to_each_rank()
    {
        int port = LoopbackPorts.Free(3)[0];
        await using var job = SkeinProcess.Start(
            [], "train", "digits", "--elastic", "2:2", "--chaos", "kill:rank=1,step=25", "--checkpoint-every", "10", "--keep", "1",
            "--transport", "tcp", "--epochs", "1000000", "--metrics-port", $"{port}", "--run-dir", directory);
        await TrainingResult.FirstStepAsync(directory);
        string text = await ScrapeAsync(port, static text =>
            Sum(text, "skein_training_ranks_joined_total") > 0 && Sum(text, "skein_training_checkpoints_total") > 3
            && Sum(text, "skein_link_io_bytes_total") > 0);
        Assert.Equal((1, 1), (Sum(text, "skein_training_ranks_lost_total"), Sum(text, "skein_training_ranks_joined_total")));
        Assert.Equal(2, Sum(text, "skein_training_ranks"));
        JsonElement last = TrainingResult.Parse(File.ReadLines(Path.Combine(directory, "membership.jsonl")).Last());
        Assert.Equal(last.GetProperty("generation").GetInt32(), Sum(text, "skein_training_generation"));
        Assert.Matches(@"skein_link_busy_seconds_total\{[^}]*skein_link_peer=""1""", text);
    }

    [Fact]
    public async Task A_federation_counts_its_rounds_clients_and_budget()
    {
        int port = LoopbackPorts.Free();
        await using var job = SkeinProcess.Start(
            [], "federated", "simulate", "--clients", "4", "--rounds", "100000", "--local-epochs", "1", "--noise-multiplier", "2",
            "--privacy", "updates", "--clip", "0.01", "--metrics-port", $"{port}", "--run-dir", directory);
        // The metrics listener fails to start if a client connects at that very moment.
        await job.WaitForLinesAsync(1, static line => line.StartsWith("round ", StringComparison.Ordinal));
        string text = await ScrapeAsync(port, static text => Sum(text, "skein_federated_round") >= 3);
        // Instruments are read one after another, while rounds go on.
        double rounds = Sum(text, "skein_federated_round");
        Assert.InRange(Sum(text, "skein_federated_updates_total"), 4 * (rounds - 1), 4 * (rounds + 1));
        Assert.Equal(0, Sum(text, "skein_federated_dropped_total"));
        // Three Gaussian mechanisms with as much noise as sensitivity are one of 1/sqrt(3), whose epsilon at a delta of 1e-5 is above 8.
        Assert.True(Sum(text, "skein_federated_epsilon") > 6, text);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Evaluations_are_in_the_metrics_and_for_TensorBoard_and_change_nothing()
    {
        string run = Path.Combine(directory, "run");
        string[] training = ["digits", "--workers", "2", "--batch-size", "48"];
        JsonElement whole = await runs.AgainAsync([.. training, "--max-steps", "50", "--evaluate-every", "20", "--run-dir", run]);
        JsonElement forty = await runs.AgainAsync([.. training, "--max-steps", "40", "--run-dir", Path.Combine(directory, "40")]);
        Assert.Equal(forty.Losses(), whole.Losses()[..40]);
        JsonElement[] measured =
        [
            .. File.ReadLines(Path.Combine(run, "metrics.jsonl")).Select(TrainingResult.Parse)
                .Where(static line => line.TryGetProperty("test_accuracy", out _)),
        ];
        Assert.Equal([21, 41], measured.Select(static line => line.GetProperty("step").GetInt32()));
        Assert.All(["test_loss", "test_accuracy"], name =>
            Assert.Equal(forty.GetProperty(name).GetDouble(), measured[1].GetProperty(name).GetDouble()));
        byte[] events = await File.ReadAllBytesAsync(
            Assert.Single(Directory.GetFiles(run, "events.out.tfevents.*")), TestContext.Current.CancellationToken);
        Assert.Equal((3, 1), (events.AsSpan().Count("test/accuracy"u8), events.AsSpan().Count("seconds/backward"u8)));
    }

    [Fact]
    public async Task A_federation_has_its_rounds_for_TensorBoard()
    {
        var (code, _, errors) = await runs.RunAsync("federated", "simulate", "--rounds", "2", "--run-dir", directory);
        Assert.True(code == 0, string.Join('\n', errors));
        byte[] events = await File.ReadAllBytesAsync(
            Assert.Single(Directory.GetFiles(directory, "events.out.tfevents.*")), TestContext.Current.CancellationToken);
        Assert.Equal((2, 2), (events.AsSpan().Count("test/accuracy"u8), events.AsSpan().Count("clients/arrived"u8)));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Duration", "Long")]
    public async Task On_a_terminal_the_ranks_are_shown_while_they_train()
    {
        string command =
            $"stty cols 120 rows 40; exec dotnet '{SkeinProcess.Program}' train digits --workers 2 --epochs 1000000 --run-dir {directory}";
        await using SkeinProcess job = SkeinProcess.StartProgram(
            "script", [("TERM", "xterm"), ("CI", null)], "--quiet", "--command", command, "/dev/null");
        await job.WaitForLinesAsync(2, static line => line.Contains("digits · mlp · ddp · 2 ranks", StringComparison.Ordinal));
        await job.WaitForLinesAsync(1, static line => line.Contains("to go", StringComparison.Ordinal));
        await job.WaitForLinesAsync(1, static line => Regex.IsMatch(line, @"^\s*1\s+\d+\s.*\d MiB"));
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public async Task On_a_terminal_the_summary_holds_no_remains_of_the_live_view()
    {
        Assert.SkipUnless(Python.OnPath("tmux").Any(), "tmux is not installed (Debian: apt-get install tmux)");
        string run = Path.Combine(directory, "r"), socket = Path.Combine(directory, "socket");
        // The straggler keeps the job running until the view has been drawn.
        string command = $"dotnet '{SkeinProcess.Program}' train digits --workers 2 --max-steps 150 --straggler 1:10 --run-dir {run}; "
            + "tmux wait-for -S done; exec cat";
        await using SkeinProcess terminal = SkeinProcess.StartProgram(
            "tmux", [("LANG", "C.UTF-8"), ("CI", null)], "-S", socket, "-f", "/dev/null", "new", "-d", "-x", "160", "-y", "50", command,
            ";", "wait-for", "done", ";", "capture-pane", "-p", ";", "kill-server");
        await terminal.ExitAsync();
        Assert.Contains($"The model is in {run}/model", terminal.Output);
        Assert.DoesNotContain(terminal.Output, static line => line.Contains("to go", StringComparison.Ordinal));
    }

    [Fact]
    public async Task A_loss_that_overflows_is_traced_to_a_layer_and_its_samples()
    {
        var (code, _, errors) = await runs.RunAsync(
            "train", "digits", "--optimizer", "adamw", "--learning-rate", "1000000", "--detect-anomaly", "--run-dir", directory);
        Assert.Equal(1, code);
        Assert.Matches(@"in step \d+ on rank 0 in the output of module '\d' \(Linear\).* for sample \d+", errors[^1]);
    }

    private static async Task<string> ScrapeAsync(int port, Func<string, bool> isThere)
    {
        using var client = new HttpClient();
        string text = "";
        for (var waited = Stopwatch.StartNew(); !isThere(text); await Task.Delay(100, TestContext.Current.CancellationToken))
        {
            Assert.True(waited.Elapsed < TimeSpan.FromMinutes(2), $"port {port} has only: {text}");
            try
            {
                text = await client.GetStringAsync($"http://localhost:{port}/metrics", TestContext.Current.CancellationToken);
            }
            catch (HttpRequestException error) when (error.StatusCode is null)
            {
                // It does not listen yet.
            }
        }

        return text;
    }

    // The first exports may precede the first step.
    private static Task WaitForExportAsync(ConcurrentDictionary<string, string> received, string path, string name) =>
        TestCluster.UntilAsync(
            () => Task.FromResult(received.GetValueOrDefault(path, "").Contains(name, StringComparison.Ordinal)),
            () => $"the collector got no {name} at {path}");

    // Over all labels.
    private static double Sum(string metrics, string name) => Regex.Matches(metrics, $@"(?m)^{name}(?:\{{.*\}})? (\S+)")
        .Sum(static line => double.Parse(line.Groups[1].Value, CultureInfo.InvariantCulture));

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
}
