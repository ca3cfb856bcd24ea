using Skein.Federated.Server;
using Skein.Federated.Strategies;
using Skein.TestKit;
using Skein.Training.Data;
using static Skein.Federated.Tests.Devices.LocalFederation;

namespace Skein.Federated.Tests.Devices;

/// <summary>Devices that are revoked, refused, failing, duplicated, late or heavy. No test waits for the round time.</summary>
[Trait("Tier", "Full")]
public sealed class DeviceLifecycleTests : IDisposable
{
    private readonly LocalFederation federation = new();
    private readonly SemaphoreSlim training = new(0);
    private readonly ManualResetEventSlim release = new();

    public void Dispose()
    {
        training.Dispose();
        release.Dispose();
        federation.Dispose();
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public async Task Rounds_continue_without_a_device_that_is_revoked_while_it_trains_or_waits(bool isTraining)
    {
        await using FederatedServer server = await StartAsync(federation.Options(rounds: 3, clients: 2));
        using var coordinator = new FederatedOperator(server.Folder);
        Task<float> kept = TrainAsync(federation.DeviceOptions(server, 0), 4, 1, isTraining ? null : Hold);
        Task<float> revoked = TrainAsync(federation.DeviceOptions(server, 1), 4, 1, isTraining ? Hold : null);
        await training.WaitAsync();
        await Poll.UntilAsync(async () => (await coordinator.ReadStatusAsync()).Arrived > 0);
        await coordinator.RevokeAsync(1);
        if (!isTraining) release.Set();

        RoundRecord[] rounds = await RoundsOfAsync(server);
        release.Set();
        Assert.Equal([(2, isTraining ? 1 : 2), (1, 1), (1, 1)], rounds.Select(static one => (one.Round.Selected, one.Round.Arrived)));
        Assert.Equal(1 - Math.Pow(0.8, 3), await kept, 1e-6);
        await Assert.ThrowsAsync<FederatedException>(() => revoked);
    }

    [Fact]
    public async Task A_refused_update_is_logged_with_its_device_and_the_reason()
    {
        await using FederatedServer server = await StartAsync(federation.Options(rounds: 2, clients: 2));
        Task<float> healthy = TrainAsync(federation.DeviceOptions(server, 0), 4, 1);
        await Assert.ThrowsAsync<FederatedException>(() => TrainAsync(federation.DeviceOptions(server, 1), 4, 1000));
        Assert.Contains(" 200", await federation.LoggedAsync("client 1 (clinic B)"), StringComparison.Ordinal);
        Assert.Equal([[1], []], (await RoundsOfAsync(server)).Select(static one => one.Round.Dropped));
        Assert.Equal(0.36, await healthy, 1e-6);
    }

    [Fact]
    public async Task A_device_that_fails_withdraws_without_revealing_why()
    {
        await using FederatedServer server = await StartAsync(federation.Options(rounds: 1, clients: 2));
        Task<float> healthy = TrainAsync(federation.DeviceOptions(server, 0), 4, 1);
        await Assert.ThrowsAsync<IOException>(
            () => TrainAsync(federation.DeviceOptions(server, 1), 4, 1, static () => throw new IOException("patient 17")));
        Assert.DoesNotContain("patient", await federation.LoggedAsync("client 1 (clinic B)"), StringComparison.Ordinal);
        Assert.Equal([1], Assert.Single(await RoundsOfAsync(server)).Round.Dropped);
        Assert.Equal(0.2, await healthy, 1e-6);
    }

    [Fact]
    public async Task Of_two_devices_with_one_identity_the_earlier_is_refused()
    {
        await using FederatedServer server = await StartAsync(federation.Options(rounds: 1, clients: 1));
        FederatedClientOptions original = federation.DeviceOptions(server, 0);
        FederatedClientOptions copy = original with { StateDirectory = Path.Combine(federation.Folder, "copy"), Name = "clone" };
        Task<float> earlier = TrainAsync(original, 4, 1, Hold);
        await training.WaitAsync();
        Directory.CreateDirectory(copy.StateDirectory);
        File.Copy(Path.Combine(original.StateDirectory, "identity.json"), Path.Combine(copy.StateDirectory, "identity.json"));
        using var refused = new ManualResetEventSlim();
        Task<float> later = TrainAsync(copy, 4, 2, () =>
        {
            release.Set();
            refused.Wait();
        });

        await Assert.ThrowsAsync<FederatedException>(() => earlier);
        refused.Set();
        await federation.LoggedAsync("client 0 (clone)");
        await RoundsOfAsync(server);
        Assert.Equal(0.4, await later, 1e-6);
    }

    [Fact]
    public async Task A_device_that_misses_the_last_round_stops_training_and_gets_the_final_model()
    {
        FederatedServerOptions options = federation.Options(rounds: 1, clients: 2) with
        {
            Fraction = 0.5,
            OverSelection = 2,
            Local = new LocalTraining(Epochs: 1, BatchSize: 1, LearningRate: 0.1),
        };
        int steps = 0;
        Task<float> late;
        await using (FederatedServer server = await StartAsync(options))
        {
            late = TrainAsync(federation.DeviceOptions(server, 1), 100, 5, () =>
            {
                steps++;
                Hold();
            });
            Task<float> quick = TrainAsync(federation.DeviceOptions(server, 0), 1, 1, () => training.Wait());
            Task rounds = RoundsOfAsync(server);
            await quick;
            await federation.LoggedAsync("client 1");
            release.Set();
            await rounds;
        }

        Assert.Equal(0.2, await late, 1e-6);
        Assert.Equal(1, steps);
    }

    [Fact]
    public async Task A_restarted_coordinator_offers_the_final_model_to_a_device_that_was_offline()
    {
        FederatedServerOptions options = federation.Options(rounds: 1, clients: 2) with { Fraction = 0.5, OverSelection = 2 };
        await using (FederatedServer first = await StartAsync(options))
        {
            using var stop = new CancellationTokenSource();
            using InMemoryDataset data = Constant(4, 5);
            using var offline = new FederatedClient(
                Line(),
                (output, labels) =>
                {
                    stop.Cancel();
                    return SquaredError(output, labels);
                },
                data, federation.DeviceOptions(first, 1));
            Task<float> quick = TrainAsync(federation.DeviceOptions(first, 0), 4, 1, () => release.Wait());
            await Assert.ThrowsAnyAsync<OperationCanceledException>(() => offline.RunAsync(stop.Token));
            release.Set();
            await quick;
        }

        Task<float> returned;
        await using (FederatedServer second = await StartAsync(options))
        {
            Task rounds = RoundsOfAsync(second);
            returned = TrainAsync(federation.DeviceOptions(second, 1), 4, 5);
            await rounds;
        }

        Assert.Equal(0.2, await returned, 1e-6);
    }

    // Clients with 2, 4 and 100 samples change the weight by 0.2, 0.4 and 2. A cap of 10 weights them 2 : 4 : 10.
    [Theory]
    [InlineData("streamed")]
    [InlineData("stored")]
    [InlineData("secure")]
    public async Task A_cap_limits_the_weight_of_a_client_with_many_samples(string aggregation)
    {
        await using FederatedServer server = await StartAsync(federation.Options(rounds: 1, clients: 3) with
        {
            MinimumClients = 3,
            MaxClientWeight = 10,
            SecureAggregation = aggregation == "secure",
            CreateStrategy = () => aggregation == "stored" ? new FedNova() : new FedAvg(),
        });
        Task<float[]> devices = Task.WhenAll(
            TrainAsync(federation.DeviceOptions(server, 0), 2, 1), TrainAsync(federation.DeviceOptions(server, 1), 4, 2),
            TrainAsync(federation.DeviceOptions(server, 2), 100, 10));
        Assert.Equal(106, Assert.Single(await RoundsOfAsync(server)).Round.Samples);
        Assert.All(await devices, static weight => Assert.Equal(22.0 / 16, weight, 1e-5));
    }

    private static Task<FederatedServer> StartAsync(FederatedServerOptions options) =>
        FederatedServer.StartAsync(Line(), SquaredError, options);

    private void Hold()
    {
        training.Release();
        release.Wait();
    }
}
