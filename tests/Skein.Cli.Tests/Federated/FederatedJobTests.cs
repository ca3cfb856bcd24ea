using System.Collections.Concurrent;
using System.Net;
using System.Net.Sockets;
using Skein.Core;
using Skein.Core.Runs;
using Skein.Federated;
using Skein.Federated.Devices;
using Skein.Federated.Privacy;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary>Federated jobs on built-in workloads: the models that they leave, and the files that a refusal leaves alone.</summary>
public sealed class FederatedJobTests : IDisposable
{
    private static readonly Workload Hospitals = Workload.Find("hospitals")!;

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    private SimulationJob Simulation => new()
    {
        Workload = Hospitals,
        Clients = 3,
        Rounds = 1,
        LocalEpochs = 1,
        Workers = 1,
        RunDirectory = federation.PathOf("simulation"),
    };

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_simulation_leaves_its_model_and_no_refusal_changes_it()
    {
        TrainSummary summary = (await Simulation.RunAsync()).Summary;
        Assert.Equal(summary.ParameterChecksum, JobFederation.ChecksumOf(summary.RunDirectory));

        string before = federation.Snapshot();
        SimulationJob[] refused =
        [
            Simulation with { Strategy = "fedper:2" }, Simulation with { Clients = 300 },
            Simulation with { Privacy = new() { SecureAggregation = true }, Compression = "int8" },
            Simulation with { Privacy = new() { Scope = PrivacyScope.Clients, NoiseMultiplier = 1 }, Speeds = 2 },
            Simulation with { Privacy = new() { Scope = PrivacyScope.Clients, NoiseMultiplier = 1, TargetEpsilon = 0.1 } },
            Simulation with { Strategy = "fedper:2", RunDirectory = federation.PathOf("new/run") },
        ];
        foreach (SimulationJob job in refused) await Assert.ThrowsAsync<UsageException>(() => job.RunAsync());
        Assert.Equal(before, federation.Snapshot());
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Personal_models_and_exact_means_are_saved_only_without_differential_privacy()
    {
        SimulationJob job = Simulation with { Strategy = "fedper" };
        string run = (await job.RunAsync()).Summary.RunDirectory;
        Assert.Equal(
            4, ((string[])["", "clients/0", "clients/1", "clients/2"]).DistinctBy(one => JobFederation.ChecksumOf($"{run}/{one}")).Count());
        Assert.Equal("standardize", ModelFolder.Describe(run).PreprocessingKind);

        await (job with { Privacy = new() { Scope = PrivacyScope.Samples, NoiseMultiplier = 1 } }).RunAsync();
        Assert.Single(Directory.GetFiles(run, ModelFolder.WeightsFile, SearchOption.AllDirectories));
        Assert.Null(ModelFolder.Describe(run).Preprocessing);
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(2, 1)]
    [InlineData(3, 0)]
    public async Task A_coordinator_says_when_it_expects_too_few_sites_for_secure_aggregation(int clients, int messages)
    {
        var lines = new ConcurrentQueue<string>();
        HostProcess.Enter(lines.Enqueue, handlesSignals: false);
        var job = new CoordinatorJob { Workload = Hospitals, Clients = clients, Privacy = new() { SecureAggregation = true } };

        await federation.StopAsync(await federation.StartAsync(job));

        Assert.Equal(messages, lines.Count(static line => line.Contains("at least 3 sites", StringComparison.Ordinal)));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Devices_match_columns_by_name_and_refusals_change_no_file()
    {
        var job = new CoordinatorJob { Workload = Hospitals, Rounds = 2, MinimumClients = 2, Optimizer = "momentum" };
        Task<FederatedResult> server = await federation.StartAsync(job);
        int[] order = [.. Enumerable.Range(0, 30)];
        await AssertOneOrderWinsAsync([.. order.Select(static column => $"m{column}")]);
        Task<DeviceResult> first = federation.Device("a", WriteTables("a", order)).RunAsync();
        using var timeout = new CancellationTokenSource(JobFederation.Timeout);
        while (!File.Exists(federation.PathOf("a-state/member")) && !first.IsCompleted) await Task.Delay(20, timeout.Token);

        DeviceJob second = federation.Device("b", WriteTables("b", [.. order.Reverse()]));
        string renamed = WriteTables("c", [.. order[1..], 30]);
        var missing = await Assert.ThrowsAsync<UsageException>(() => (second with { Data = renamed }).RunAsync());
        Assert.Matches("train.csv.*'m0'", missing.Message);
        await Assert.ThrowsAsync<FederatedException>(() => (second with { Data = null, Workload = Workload.Find("digits") }).RunAsync());
        await Assert.ThrowsAsync<FederatedException>(
            () => (second with { Options = second.Options with { TokenFile = Path.Combine(renamed, "test.csv") } }).RunAsync());
        Assert.Empty(Directory.GetDirectories(federation.PathOf(""), "b-*"));

        DeviceResult[] devices = await federation.AwaitDevicesAsync(first, second.RunAsync());
        TrainSummary summary = (await server).Summary;
        // Both devices hold the same rows.
        Assert.Equal(summary.ClientLosses![0], summary.ClientLosses[1]);
        Assert.All(
            devices.Select(static device => device.RunDirectory).Append(summary.RunDirectory),
            run =>
                Assert.Equal((summary.ParameterChecksum, null), (JobFederation.ChecksumOf(run), ModelFolder.Describe(run).Preprocessing)));

        string before = federation.Snapshot();
        job = federation.Placed(job);
        using var listener = new TcpListener(IPAddress.Loopback, 0);
        listener.Start();
        await Assert.ThrowsAsync<FederatedException>(() => (job with { Optimizer = "adam", LearningRate = 0.01 }).RunAsync());
        await Assert.ThrowsAsync<FederatedException>(
            () => (job with { Listen = (IPEndPoint)listener.LocalEndpoint, State = federation.PathOf("other") }).RunAsync());
        using (RunDirectoryLock.Take(job.RunDirectory!))
        {
            await Assert.ThrowsAsync<LaunchException>(() => (job with { State = federation.PathOf("other") }).RunAsync());
        }

        Assert.Equal(before, federation.Snapshot());
    }

    // Devices that connect at the same moment each propose their own order.
    private async Task AssertOneOrderWinsAsync(string[] names)
    {
        using var model = Hospitals.CreateModel("mlp", seed: 0);
        ModelSignature signature = ModuleSignature.Of(model);
        FederatedClientOptions options = federation.Device("probe", "").Options;
        FederationInfo[] replies = await Task.WhenAll(Enumerable.Range(0, 8).Select(
            shift => FederationInfo.FetchAsync(options, signature, names.Skip(shift).Concat(names.Take(shift)))));
        Assert.Single(replies.DistinctBy(static reply => reply.Columns[0]));
    }

    private string WriteTables(string name, int[] columns)
    {
        string folder = Directory.CreateDirectory(federation.PathOf(name)).FullName;
        string[] lines =
        [
            string.Join(',', columns.Select(static column => $"m{column}")) + ",label",
            .. Enumerable.Range(0, 20).Select(row => string.Join(',', columns.Select(column => ((row * column) % 7) - 3)) + $",{row % 2}"),
        ];
        File.WriteAllLines(Path.Combine(folder, "train.csv"), lines);
        File.WriteAllLines(Path.Combine(folder, "test.csv"), lines);
        return folder;
    }
}
