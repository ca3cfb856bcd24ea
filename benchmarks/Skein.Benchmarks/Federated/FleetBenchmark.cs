using System.CommandLine;
using System.Diagnostics;
using System.Text.Json.Nodes;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Edge;
using Skein.Federated;
using Skein.Workloads;

namespace Skein.Benchmarks.Federated;

/// <summary>Edge devices in this process that come and go, and the command's coordinator behind nginx, all on loopback.</summary>
internal sealed class FleetBenchmark(string folder, int port, double stay)
{
    private static readonly TimeSpan Glance = TimeSpan.FromMilliseconds(200), Limit = TimeSpan.FromMinutes(30);

    private static readonly Option<int> Devices = new("--devices") { DefaultValueFactory = static _ => 2000 };
    private static readonly Option<double> Stay = new("--stay")
    {
        Description = "Mean seconds for which a device is online, and then offline",
        DefaultValueFactory = static _ => 90,
    };
    private static readonly Option<int> Port = new("--port")
    {
        Description = "The port of nginx; the coordinator takes the next",
        DefaultValueFactory = static _ => 17443,
    };
    private static readonly Argument<string[]> ServerOptions = new("options") { Description = "Options of the server, after --" };

    private int departures;
    private string? finalModel;

    public static Command Command()
    {
        var command = new Command("fleet", "A fleet of edge devices with churn; needs skein, nginx and ten file descriptors a device")
        {
            Devices, Stay, Port, ServerOptions,
        };
        command.SetAction(static async (parsed, cancellationToken) =>
        {
            string folder = Directory.CreateTempSubdirectory("skein-fleet-").FullName;
            var fleet = new FleetBenchmark(folder, parsed.GetValue(Port), parsed.GetValue(Stay));
            await fleet.RunAsync(parsed.GetValue(Devices), parsed.GetValue(ServerOptions) ?? [], cancellationToken);
            Directory.Delete(folder, recursive: true);
        });
        return command;
    }

    private async Task RunAsync(int count, string[] options, CancellationToken cancellationToken)
    {
        using var end = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        end.CancelAfter(Limit);
        await File.WriteAllTextAsync($"{folder}/schema.json", Wearables.Schema, end.Token);
        string[] places = ["--schema", $"{folder}/schema.json", "--state", $"{folder}/state", "--run-dir", $"{folder}/run"];
        using var server = Process.Start("skein", ["federated", "server", .. places, "--listen", $"127.0.0.1:{port + 1}", .. options]);
        Process? proxy = null;
        try
        {
            await AwaitFileAsync("state/enrolment.token", server, end.Token);
            proxy = Nginx.Start(folder, port, port + 1);
            await AwaitFileAsync("nginx.pid", proxy, end.Token);
            Task[] devices = [.. Enumerable.Range(0, count).Select(device => ComeAndGoAsync(device, end.Token))];
            await AwaitFileAsync("run/summary.json", server, end.Token);
            await server.WaitForExitAsync(end.Token);
            await end.CancelAsync();
            await Task.WhenAll(devices).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
            Report(count);
            await Task.WhenAll(devices.Where(static device => device.IsFaulted));
        }
        finally
        {
            server.Kill(entireProcessTree: true);
            proxy?.Kill();
            proxy?.Dispose();
        }
    }

    private async Task AwaitFileAsync(string name, Process writer, CancellationToken cancellationToken)
    {
        while (!writer.HasExited && !File.Exists($"{folder}/{name}")) await Task.Delay(Glance, cancellationToken);
        if (!File.Exists($"{folder}/{name}")) throw new InvalidOperationException($"a process has ended without writing {folder}/{name}");
    }

    private async Task ComeAndGoAsync(int number, CancellationToken cancellationToken)
    {
        var connection = new FederatedClientOptions
        {
            Server = new($"https://127.0.0.1:{port}"),
            StateDirectory = $"{folder}/devices/{number}",
            ServerCertificate = $"{folder}/{Nginx.Certificate}",
            TokenFile = $"{folder}/state/enrolment.token",
        };
        await Task.Delay(TimeSpan.FromMilliseconds(30 * number), cancellationToken);
        for (bool isNew = true; ; isNew = false)
        {
            using var awake = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
            awake.CancelAfter(DrawStay());
            try
            {
                using var device = new EdgeClient(connection);
                if (isNew) device.Add(Wearables.Generate(number));
                await device.RunAsync(awake.Token);
                finalModel = device.ModelPath;
                return;
            }
            catch (OperationCanceledException) when (!cancellationToken.IsCancellationRequested)
            {
                Interlocked.Increment(ref departures);
            }

            await Task.Delay(DrawStay(), cancellationToken);
        }

        TimeSpan DrawStay() => TimeSpan.FromSeconds(-stay * Math.Log(1 - Random.Shared.NextDouble()));
    }

    private void Report(int count)
    {
        JsonNode summary = JsonNode.Parse(File.ReadAllText($"{folder}/run/summary.json"))!;
        var table = TablePreprocessor.FromJson(ModelFolder.Describe($"{folder}/run").Preprocessing!);
        string[] records = Directory.GetFiles($"{folder}/devices", "sent.jsonl", SearchOption.AllDirectories);
        int watches = table.Columns.OfType<CategoryEncoder>().First().Values.Count;
        int queries = Directory.GetFiles($"{folder}/state/statistics", "sum-*").Length;
        Console.WriteLine($"{records.Length} devices, {departures} departures, {summary["rounds"]} rounds");
        Console.WriteLine($"coordinator: {(long)summary["peak_rss_bytes"]! >> 20} MiB at most");
        Console.WriteLine($"statistics: {watches} of 50 categories, {queries} queries, at most {records.Max(CountStatistics)} bytes up");
        Console.WriteLine($"pooled score: {summary["test_metrics"]?.ToJsonString()}, threshold {summary["decision_threshold"]}");
        Console.WriteLine($"a device's model on new people: {string.Join(", ", Evaluate(table.Target, count))}");

        static long CountStatistics(string record) => File.ReadLines(record).Select(static line => JsonNode.Parse(line)!)
            .Where(static message => (string?)message["kind"] == "statistics").Sum(static message => (long)message["bytes"]!);
    }

    private IReadOnlyDictionary<string, double> Evaluate(Target target, int firstPerson)
    {
        using var model = EdgePredictor.Open(finalModel ?? throw new InvalidOperationException("no device has the final model"));
        var evaluation = new Evaluation(target);
        foreach (Dictionary<string, object?> row in Enumerable.Range(firstPerson, 1000).SelectMany(Wearables.Generate))
        {
            float alert = model.Predict(row).Probabilities["yes"];
            evaluation.Add([1 - alert, alert], [row["alert"] is "yes" ? 1 : 0]);
        }

        return evaluation.Metrics();
    }
}
