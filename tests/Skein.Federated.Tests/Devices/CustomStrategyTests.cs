using System.Diagnostics;
using Skein.Federated.Devices.Updates;
using Skein.Federated.Server;
using Skein.Federated.Strategies;
using Skein.Training.Data;
using static Skein.Federated.Tests.Devices.LocalFederation;
using static TorchSharp.torch;

namespace Skein.Federated.Tests.Devices;

/// <summary>A custom strategy gives the same model on a coordinator as in a simulation, or is refused by name.</summary>
[Trait("Tier", "Full")]
public sealed class CustomStrategyTests : IDisposable
{
    private const int Rounds = 4, Samples = 4;

    private static readonly Dictionary<string, Func<FederatedStrategy>> Strategies = new()
    {
        ["plain fields"] = static () => new PlainFields(),
        ["wrapper"] = static () => new Wrapper(new FedAvgM(0.9)),
        ["fixed-point sum"] = static () => new Summing(),
        ["logs"] = static () => new Logging(),
        ["partial memory"] = static () => new PartialMemory(),
        ["local settings"] = static () => new UnequalClients(),
    };

    private static readonly LocalTraining Local = new(Epochs: 3, BatchSize: Samples, LearningRate: 0.1);

    private readonly LocalFederation federation = new();

    public static TheoryData<string> Names => [.. Strategies.Keys];

    public void Dispose() => federation.Dispose();

    [Theory]
    [MemberData(nameof(Names))]
    public async Task A_restarted_coordinator_gives_the_model_of_a_simulation(string name)
    {
        await CoordinateAsync(Strategies[name], rounds: 2);

        Assert.Equal(await SimulateAsync(Strategies[name]()), await CoordinateAsync(Strategies[name], Rounds));
    }

    [Fact]
    public async Task State_that_cannot_be_saved_works_until_a_restart_would_lose_it()
    {
        float weight = await CoordinateAsync(static () => new TensorMomentum(), Rounds);

        Assert.Equal(await SimulateAsync(new TensorMomentum()), weight);
        Assert.Contains("TensorMomentum.velocity", await federation.LoggedAsync("Memory"));
        // A finished run needs no strategy.
        Assert.Equal(weight, await CoordinateAsync(static () => new TensorMomentum(), Rounds));
        var error = await Assert.ThrowsAsync<FederatedException>(() => CoordinateAsync(static () => new TensorMomentum(), Rounds + 1));
        Assert.Contains("override Memory", error.Message);
    }

    [Theory]
    [InlineData(0)]
    [InlineData(1)]
    public async Task Unequal_proximities_are_refused_in_a_secure_sum(int equalRounds)
    {
        FederatedServerOptions options = Options(() => new Diverging(equalRounds), Rounds) with { SecureAggregation = true, Clients = 3 };
        Task[] devices = [];

        Exception error = await Assert.ThrowsAnyAsync<Exception>(async () =>
        {
            await using FederatedServer server = await FederatedServer.StartAsync(Line(), SquaredError, options);
            devices = [.. Enumerable.Range(0, 3).Select(client => TrainAsync(Impatient(server, client), Samples, label: 1))];
            await RoundsOfAsync(server);
        });

        Assert.Contains("Diverging gives clients different values of Proximity", error.Message);
        foreach (Task device in devices) await Assert.ThrowsAsync<FederatedException>(() => device);

        FederatedClientOptions Impatient(FederatedServer server, int client) =>
            federation.DeviceOptions(server, client) with { Patience = TimeSpan.FromSeconds(3) };
    }

    private static async Task<float> SimulateAsync(FederatedStrategy strategy)
    {
        using var data = new InMemoryDataset(ones(2 * Samples, 1), cat([ones(Samples, 1), ones(Samples, 1) * 2]));
        int[][] parts = [[.. Enumerable.Range(0, Samples)], [.. Enumerable.Range(Samples, Samples)]];
        using var simulation = new FederatedSimulation(Line, SquaredError, data, parts) { Strategy = strategy, Local = Local, Workers = 1 };
        while (simulation.Rounds < Rounds) await simulation.RunRoundAsync();
        return WeightOf(simulation.Model);
    }

    private FederatedServerOptions Options(Func<FederatedStrategy> create, int rounds) =>
        federation.Options(rounds, clients: 2) with { MinimumClients = 2, CreateStrategy = create, Local = Local };

    private async Task<float> CoordinateAsync(Func<FederatedStrategy> create, int rounds)
    {
        await using FederatedServer server = await FederatedServer.StartAsync(Line(), SquaredError, Options(create, rounds));
        Task first = TrainAsync(federation.DeviceOptions(server, 0), Samples, label: 1);
        Task second = TrainAsync(federation.DeviceOptions(server, 1), Samples, label: 2);
        await Task.WhenAll(first, second, RoundsOfAsync(server));
        return WeightOf(server.Model);
    }

    private sealed class PlainFields : FedAvg
    {
        private readonly float[] velocity = new float[1];
        private readonly List<float[]> history = [];
        private int round;

        protected override void Step(Span<float> model, Span<float> change)
        {
            history.Add(change.ToArray());
            velocity[0] = (0.9f * velocity[0]) + history.Average(static earlier => earlier[0]);
            // The counter matters only after the restart.
            model[0] += ++round > 3 ? velocity[0] / 2 : velocity[0];
        }
    }

    private sealed class Wrapper(FederatedStrategy inner) : FedAvg
    {
        protected override void Step(Span<float> model, Span<float> change) => inner.Complete(model, change);
    }

    private sealed class Logging : FederatedStrategy
    {
        private readonly Stopwatch clock = Stopwatch.StartNew();
        private readonly List<string> log = [];
        private readonly List<ClientUpdate> updates = [];

        protected override void Add(ClientUpdate update) => updates.Add(update with { Change = update.Change.ToArray() });

        protected override void Aggregate(Span<float> model)
        {
            model[0] += updates.Max(static update => update.Change.Span[0]);
            log.Add($"{updates.Count} updates after {clock.Elapsed}");
            updates.Clear();
        }
    }

    private sealed class Summing : FederatedStrategy
    {
        private readonly FixedPointSum sum = new();
        private readonly float[] mean = new float[1];

        protected override void Add(ClientUpdate update) => sum.Add(update.Change.Span, update.Samples);

        protected override void Aggregate(Span<float> model)
        {
            sum.TakeMean(mean);
            model[0] += mean[0];
        }
    }

    private sealed class PartialMemory : FedAvg
    {
        private float[] total = [0];
        private int round;

        public override IReadOnlyList<float[]> Memory { get => [total]; set => total = value[0]; }

        protected override void Step(Span<float> model, Span<float> change)
        {
            total[0] += change[0];
            model[0] += total[0] / ++round;
        }
    }

    private sealed class UnequalClients : FedAvg
    {
        public override LocalTraining Configure(LocalTraining asked) => asked with { MaxSteps = 2 };

        internal override GradientTerm? TermOf(int client) => client == 0 ? null : new(Proximity: 2, default);
    }

    private sealed class Diverging(int equalRounds) : FedAvg
    {
        private int round;

        internal override GradientTerm TermOf(int client) => new(round < equalRounds ? 0 : client, default);

        protected override void Step(Span<float> model, Span<float> change) => round++;
    }

    private sealed class TensorMomentum : FedAvg
    {
        private readonly Tensor velocity = zeros(1);

        protected override void Step(Span<float> model, Span<float> change) =>
            model[0] += velocity.mul_(0.9f).add_(change[0]).item<float>();
    }
}
