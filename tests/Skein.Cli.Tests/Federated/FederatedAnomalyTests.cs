using System.Text.Json;
using Skein.Data.Schemas;
using Skein.Federated.Privacy;
using Skein.Workloads;
using Skein.Workloads.Anomalies;

namespace Skein.Cli.Tests;

/// <summary>Sites that share an anomaly detector, and the rows from which its threshold comes.</summary>
[Trait("Tier", "Full")]
public sealed class FederatedAnomalyTests : IDisposable
{
    private const double Rate = 0.05;

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    public async Task A_simulation_sets_the_threshold_from_its_clients_rows_and_not_from_the_test_data()
    {
        string run = federation.PathOf("run");
        string faulty = Write("faulty.csv", Enumerable.Range(40, 20).Select(static heat => $"{heat},{2 * heat},-10,-10,north,1,0"));
        JsonElement result = await NewTaskTests.JsonAsync(
            "federated", "simulate", Site(1, 1500), "--task", "anomaly", "--false-alarm-rate", "0.05", "--clients", "3", "--rounds", "5",
            "--workers", "1", "--test-data", faulty, "--run-dir", run);

        Assert.Equal(1, result.GetProperty("test_metrics").GetProperty("false_alarm_rate").GetDouble());
        await AssertDetectsAsync(run);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    [Trait("Duration", "Long")]
    public async Task The_coordinator_pools_the_scores_of_its_devices_and_each_device_uses_its_own(bool isSecure)
    {
        (FederatedResult server, DeviceResult[] devices) = await FederateAsync(new() { SecureAggregation = isSecure }, rounds: 4);

        float[] own = Array.ConvertAll(devices, static device => ThresholdOf(device.RunDirectory));
        Assert.Equal(3, own.Distinct().Count());
        Assert.InRange(ThresholdOf(server.Summary.RunDirectory), own.Min(), own.Max());
        await AssertDetectsAsync(server.Summary.RunDirectory);
        await AssertDetectsAsync(devices[0].RunDirectory);
    }

    [Fact]
    public async Task In_a_private_run_no_score_reaches_the_coordinators_threshold()
    {
        (FederatedResult server, _) = await FederateAsync(new() { Scope = PrivacyScope.Clients, TargetEpsilon = 8 }, rounds: 1);

        double surprise = Math.Log(1 / Rate) / 7;
        Assert.Equal(1 + (2 * Math.Sqrt(surprise)) + (2 * surprise), ThresholdOf(server.Summary.RunDirectory), 1e-5);
    }

    private static float ThresholdOf(string run) => AnomalySettings.ThresholdOf(ModelFolder.Describe(run));

    private async Task<(FederatedResult Server, DeviceResult[] Devices)> FederateAsync(PrivacySettings privacy, int rounds)
    {
        string schema = federation.PathOf("schema.json");
        await NewTaskTests.JsonAsync("data", "inspect", Site(0, 200), "--task", "anomaly", "--write-schema", schema);
        Task<FederatedResult> server = await federation.StartAsync(new CoordinatorJob
        {
            Schema = DataSchema.Load(schema),
            FalseAlarmRate = Rate,
            Rounds = rounds,
            MinimumClients = 3,
            Privacy = privacy,
        });
        DeviceResult[] devices = await federation.AwaitDevicesAsync(
            Enumerable.Range(1, 3).Select(site => federation.Device($"d{site}", Site(site, 200 * rounds)).RunAsync()));
        return (await server, devices);
    }

    private async Task AssertDetectsAsync(string run)
    {
        string data = Write("new.csv", ["60,80,-10,-10,north,0,0", .. AnomalyTests.NormalRows(2000, seed: 8)]);
        double[] alarms = Array.ConvertAll(await AnomalyTests.PredictAsync(run, data), static row => row["prediction"] == "true" ? 1.0 : 0);
        Assert.Equal(1, alarms[0]);
        Assert.InRange(alarms[1..].Average(), Rate / 2, Rate * 2);
    }

    private string Site(int site, int rows) => Write($"site{site}.csv", AnomalyTests.NormalRows(rows, seed: 100 * (site + 1)));

    private string Write(string name, IEnumerable<string> rows) =>
        TaskSamples.Lines(federation.PathOf(""), name, rows.Prepend(AnomalyTests.Header));
}
