using System.Text.Json;
using Skein.Federated.Devices.Statistics;
using Skein.Federated.Privacy;
using Skein.Federated.Server;
using Skein.Federated.Tests.Devices;
using static Skein.Federated.Tests.Devices.LocalFederation;

namespace Skein.Federated.Tests.Statistics;

/// <summary>Column statistics between a coordinator and real devices.</summary>
[Trait("Tier", "Full")]
public sealed class DeviceStatisticsTests : IDisposable
{
    private static readonly FederatedPreparation Preparation = new(
        new StatisticsPlan([new NumberPlan("x", 0, 4)], [new CategoryPlan("city", [])]),
        static statistics => (Line(), JsonSerializer.Serialize(statistics)));

    private readonly LocalFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task Statistics_equal_the_pooled_ones_across_a_restart_and_reach_a_late_device(bool isSecure)
    {
        FederatedServerOptions options =
            federation.Options(rounds: 1, clients: 3) with { SecureAggregation = isSecure, MinimumClients = 3 };
        Task<string>[] devices;
        await using (FederatedServer first = await FederatedServer.StartWithStatisticsAsync(Preparation, SquaredError, options))
        {
            options = options with { Listen = first.Endpoint };
            devices = [.. Enumerable.Range(0, 3).Select(client => ContributeAsync(federation.DeviceOptions(first, client), client + 1))];
            // Stops after the first of five queries.
            using var timeout = new CancellationTokenSource(LocalFederation.Timeout);
            while (!File.Exists(Path.Combine(options.State, "statistics", "sum-0"))) await Task.Delay(5, timeout.Token);
        }

        await Assert.ThrowsAsync<FederatedException>(() => FederatedServer.StartAsync(Line(), SquaredError, options));
        await Assert.ThrowsAsync<FederatedException>(
            () => FederatedServer.StartWithStatisticsAsync(Preparation, SquaredError, options with { Description = "another schema" }));
        await using FederatedServer server = await FederatedServer.StartWithStatisticsAsync(Preparation, SquaredError, options);
        string agreed = Assert.Single((await Task.WhenAll(devices)).Distinct());
        var pooled = JsonSerializer.Deserialize<PooledStatistics>(agreed)!;
        Assert.Equal(new NumberStatistics(12, 2, Math.Sqrt(2.0 / 3)), pooled.Numbers["x"]);
        Assert.Equal(["Oslo"], pooled.Categories["city"]);
        Assert.Equal(agreed, await ContributeAsync(federation.DeviceOptions(server, 3), 100));

        Task<float[]> weights =
            Task.WhenAll(Enumerable.Range(0, 3).Select(client => TrainAsync(federation.DeviceOptions(server, client), 4, 1)));
        await RoundsOfAsync(server);
        Assert.All(await weights, static weight => Assert.Equal(0.2f, weight, 1e-6));
    }

    [Fact]
    public async Task A_device_charges_the_statistics_to_its_own_budget_and_refuses_exact_ones()
    {
        FederatedServerOptions options = federation.Options(rounds: 1, clients: 1);
        var policy = new DevicePolicy { MaximumEpsilon = 1 };
        await using (FederatedServer exact = await FederatedServer.StartWithStatisticsAsync(Preparation, SquaredError, options))
        {
            await Assert.ThrowsAsync<FederatedException>(
                () => ContributeAsync(federation.DeviceOptions(exact, 0) with { Policy = policy }, 1));
            Assert.Empty(Directory.GetFiles(Path.Combine(options.State, "statistics"), "sum-*"));
        }

        options = options with
        {
            State = Path.Combine(federation.Folder, "private"),
            CreatePrivacy = static () => new SamplePrivacy(20, 1e-5) { StatisticsNoiseMultiplier = 20 },
            SamplesPerClient = 4,
        };
        await using FederatedServer server = await FederatedServer.StartWithStatisticsAsync(Preparation, SquaredError, options);
        FederatedClientOptions device = federation.DeviceOptions(server, 1) with { Policy = policy };
        Assert.Null(JsonSerializer.Deserialize<PooledStatistics>(await ContributeAsync(device, 1))!.Rows);
        using var account = new Skein.Federated.Devices.DeviceClient(device);
        Assert.InRange(account.Epsilon!.Value, 0.15, 0.3);
    }

    private static Task<string> ContributeAsync(FederatedClientOptions options, double value) => DeviceStatistics
        .ContributeAsync(
            options, SurveyTests.Columns([value, value, value, value], ["Oslo", "Oslo", "Oslo", value == 1 ? "Oslo" : "Bergen"]))
        .WaitAsync(LocalFederation.Timeout);
}
