using System.Collections.Concurrent;
using System.Security.Cryptography;
using System.Text.Json.Nodes;
using Microsoft.Extensions.Time.Testing;
using Skein.Edge;
using Skein.Edge.Federation;
using Skein.Federated;
using Skein.Federated.Devices;
using Skein.Federated.Privacy;
using Skein.Federated.Server;
using Skein.Training.Compression;

namespace Skein.Export.Tests.Edge;

[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class EdgeClientTests : IDisposable
{
    private static readonly Dictionary<string, Func<FederatedServerOptions, FederatedServerOptions>> Settings = new()
    {
        ["FedProx, momentum and compression"] = static options => options with
        {
            CreateStrategy = static () => new FedProx(0.1f),
            Local = options.Local with { Optimizer = "momentum" },
            Compression = CompressionSpec.Parse("topk:0.5"),
        },
        ["AdamW and secure aggregation"] = static options => options with
        {
            Local = options.Local with { Optimizer = "adamw", LearningRate = 0.001 },
            SecureAggregation = true,
        },
    };

    private readonly EdgeFederation federation = new();

    public static TheoryData<string> SettingNames => [.. Settings.Keys];

    public void Dispose() => federation.Dispose();

    [Theory]
    [MemberData(nameof(SettingNames))]
    public async Task Edge_devices_replace_LibTorch_clients_without_changing_the_model(string settings)
    {
        await using FederatedServer reference = await federation.StartAsync(clients: 3, Settings[settings]);
        Task clients = Task.WhenAll(Enumerable.Range(0, 3).Select(client => federation.RunLibTorchAsync(reference, client)));
        float[] expected = await FinishAsync(reference, clients);

        await using FederatedServer server = await federation.StartAsync(clients: 3, Settings[settings]);
        using var recorder = new EdgeClient(federation.Connection(server, 2));
        recorder.Add(EdgeFederation.RecordsOf(2));
        float[] actual = await FinishAsync(
            server, federation.RunLibTorchAsync(server, 0), federation.RunEdgeAsync(federation.Connection(server, 1)), recorder.RunAsync());

        AssertClose(expected, actual);
        using var predictor = EdgePredictor.Open(recorder.ModelPath);
        IReadOnlyList<Prediction> predictions = predictor.PredictMany(EdgeFederation.RecordsOf(0));
        AssertClose(federation.Probabilities(server.Model, 0), [.. predictions.SelectMany(static one => one.Probabilities.Values)]);
        Assert.All(predictions, static one => Assert.Equal(one.Probabilities.MaxBy(static entry => entry.Value).Key, one.Label));
        Assert.Contains("'age'", Assert.Throws<InvalidDataException>(() => predictor.Predict(With("age", "old"))).Message);
        Assert.Contains("'fraud'", Assert.Throws<InvalidDataException>(() => recorder.Add(With("fraud", "maybe"))).Message);
    }

    [Fact]
    public async Task A_power_cut_at_every_write_changes_no_bit_of_the_model()
    {
        await using FederatedServer reference = await federation.StartAsync(clients: 1, Settings.Values.First());
        float[] expected = await FinishAsync(reference, federation.RunEdgeAsync(federation.Connection(reference, 0)));

        await using FederatedServer server = await federation.StartAsync(clients: 1, Settings.Values.First());
        FederatedClientOptions connection = federation.Connection(server, 0);
        HashSet<string> cutFiles = [];
        Assert.Equal(expected, await FinishAsync(server, Task.Run(RunWithCutsAsync)));

        Assert.Equal(
            [
                "identity.json", "member", "model-origin.json", "model.onnx", "package.zip", "privacy.json", "records.jsonl", "rest-1",
                "rest-2", "rest-3", "update",
            ],
            cutFiles.Order(StringComparer.Ordinal));
        Assert.Empty(Directory.GetFiles(connection.StateDirectory, "*.tmp"));
        Assert.Equal(
            File.ReadAllBytes(Path.Combine(federation.Connection(reference, 0).StateDirectory, "model.onnx")),
            File.ReadAllBytes(Path.Combine(connection.StateDirectory, "model.onnx")));

        // From each state of the folder, the power fails at the first step of a write that it has not failed at before.
        async Task RunWithCutsAsync()
        {
            Dictionary<string, int> visits = [];
            Directory.CreateDirectory(connection.StateDirectory);
            while (true)
            {
                string state = string.Concat(Directory.GetFiles(connection.StateDirectory)
                    .Where(static path => !path.EndsWith(".tmp", StringComparison.Ordinal) && Path.GetFileName(path) != "sent.jsonl")
                    .Order().Select(static path => path + Convert.ToHexString(SHA256.HashData(File.ReadAllBytes(path)))));
                int left = visits[state] = visits.GetValueOrDefault(state, -1) + 1;
                DeviceFiles.Observer.Value = path =>
                {
                    bool isNewFile = cutFiles.Add(Path.GetFileName(path));
                    if (left-- > 0 && !isNewFile) return;
                    left = -1;
                    File.WriteAllText($"{path}.1.tmp", "half written");
                    // Unlike other errors, this one does not let the device say goodbye.
                    throw new TaskCanceledException();
                };
                try
                {
                    await federation.RunEdgeAsync(connection);
                    return;
                }
                catch (TaskCanceledException) when (left < 0)
                {
                    // The power is back.
                }
            }
        }
    }

    [Fact]
    public void Records_survive_a_power_cut_at_every_byte()
    {
        string path = federation.PathOf("records.jsonl");
        Dictionary<string, string?>[] records = [new() { ["a"] = "1\n" }, new() { ["é"] = null }, new() { ["new"] = "3" }];
        using (var log = new RecordLog(path)) log.Append(records[..2]);
        byte[] whole = File.ReadAllBytes(path);
        for (int length = 0; length <= whole.Length; length++)
        {
            // A file system may also have extended the file without writing the data.
            File.WriteAllBytes(path, [.. whole[..length], .. new byte[length % 2 * 5000]]);
            using var log = new RecordLog(path);
            log.Append(records[2..]);
            Assert.Equal(
                [.. records[..whole.AsSpan(0, length).Count((byte)'\n')], records[2]], log.ReadFrom(0).Select(static line => line.Record));
        }
    }

    [Fact]
    public async Task Limits_on_traffic_and_memory_pause_the_device_and_split_its_batches()
    {
        const int Limit = 64 << 10;
        static FederatedServerOptions Longer(FederatedServerOptions options) =>
            options with { Rounds = 10, Local = options.Local with { BatchSize = 1000, WeightDecay = 0.01 } };
        await using FederatedServer reference = await federation.StartAsync(clients: 1, Longer);
        float[] expected = await FinishAsync(reference, federation.RunEdgeAsync(federation.Connection(reference, 100)));

        await using FederatedServer server = await federation.StartAsync(clients: 1, Longer);
        var clock = new FakeTimeProvider();
        FederatedClientOptions connection = federation.Connection(server, 100) with { MaxBytesPerDay = Limit, TimeProvider = clock };
        var days = new ConcurrentQueue<long>();
        federation.Warned = warning =>
        {
            if (!warning.Contains("pauses", StringComparison.Ordinal)) return;
            days.Enqueue((long)JsonNode.Parse(File.ReadAllText(Path.Combine(connection.StateDirectory, "traffic.json")))!["bytes"]!);
            clock.Advance(TimeSpan.FromDays(1));
        };

        // The 710 rows of a batch have more activations than fit.
        AssertClose(expected, await FinishAsync(server, federation.RunEdgeAsync(connection, new() { MemoryLimit = 1 << 20 })));
        Assert.NotEmpty(days);
        Assert.All(days, static bytes => Assert.InRange(bytes, Limit / 4, Limit));
    }

    [Fact]
    public async Task Client_level_privacy_is_charged_to_the_devices_own_budget_and_a_bad_record_is_skipped()
    {
        await using FederatedServer server = await federation.StartAsync(
            clients: 1, static options => options with { CreatePrivacy = static () => new ClientPrivacy(2, 1e-5) { IsLocal = true } });
        var warnings = new ConcurrentQueue<string>();
        federation.Warned = warnings.Enqueue;
        using var device = new EdgeClient(federation.Connection(server, 0) with { Policy = new() { MaximumEpsilon = 100 } });
        device.Add([.. EdgeFederation.RecordsOf(0), With("age", "old")]);

        await device.RunAsync().WaitAsync(EdgeFederation.Timeout);
        RoundRecord[] rounds = await server.RoundsAsync().ToArrayAsync().AsTask().WaitAsync(EdgeFederation.Timeout);

        Assert.Equal(rounds[^1].Round.Privacy!.Epsilon, device.Epsilon!.Value, 1e-9);
        Assert.Contains("line 11, column 'age'", Assert.Single(warnings, static warning => warning.Contains("is skipped")));
    }

    [Fact]
    public async Task A_refused_edge_device_does_not_stop_the_LibTorch_clients()
    {
        await using FederatedServer server = await federation.StartAsync(
            clients: 1, static options => options with { CreateTrainingPackage = static _ => throw new NotSupportedException("CumSum") });

        FederatedException error =
            await Assert.ThrowsAsync<FederatedException>(() => federation.RunEdgeAsync(federation.Connection(server, 1)));

        Assert.Contains("CumSum", error.Message);
        await FinishAsync(server, federation.RunLibTorchAsync(server, 0));
    }

    private static Dictionary<string, object?> With(string column, object value) =>
        new(EdgeFederation.RecordsOf(0)[1]) { [column] = value };

    private static void AssertClose(float[] expected, float[] actual) =>
        Assert.Equal(expected, actual, static (a, b) => Math.Abs(a - b) < 1e-4);

    // A device's error must not wait for the coordinator's timeout.
    private static async Task<float[]> FinishAsync(FederatedServer server, params Task[] devices)
    {
        Task<float[]> parameters = EdgeFederation.FinishAsync(server);
        await foreach (Task finished in Task.WhenEach([parameters, .. devices])) await finished;
        return await parameters;
    }
}
