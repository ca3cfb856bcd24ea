using Skein.Federated.Devices;
using Skein.Federated.Privacy;
using Skein.Federated.Server;
using Skein.Federated.Strategies;
using Skein.Federated.Tests.Devices;
using Skein.Training.Compression;
using Skein.Training.Data;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Federated.Tests;

/// <summary>The running statistics of batch normalization. A model's first layer sees the data itself, so they are known by hand.</summary>
public sealed class BatchNormTests : IDisposable
{
    private const double Momentum = 0.5;

    // Three unequal clients. The variances of the first feature exceed the limit of an update, and those of the second are tiny.
    private static readonly float[][] Large = [[0, 40], [10, 30, 80], [-50, 0, 20, 70, 110]];
    private static readonly float[][] Small = [[0.1f, 0.2f], [0.3f, 0.3f, 0.4f], [0, 0.1f, 0.1f, 0.2f, 0.1f]];
    private static readonly int[][] Clients = [[0, 1], [2, 3, 4], [5, 6, 7, 8, 9]];

    private readonly LocalFederation federation = new();
    private readonly InMemoryDataset data = new(
        stack([tensor(Large.SelectMany(static own => own).ToArray()), tensor(Small.SelectMany(static own => own).ToArray())], 1),
        arange(10).remainder(2));

    public void Dispose()
    {
        data.Dispose();
        federation.Dispose();
    }

    [Theory]
    [InlineData("fedavg", false, null, null)]
    [InlineData("fedavg", true, null, null)]
    [InlineData("fedadam", true, null, "int8")]
    [InlineData("fedavgm", false, "topk:0.1", "fp16")]
    [InlineData("scaffold", false, "int8", null)]
    [InlineData("feddyn", false, null, null)]
    [InlineData("fednova", false, null, null)]
    [InlineData("ditto", false, null, null)]
    public async Task A_simulation_has_the_weighted_mean(string strategy, bool isSecure, string? updates, string? models)
    {
        using var simulation = new FederatedSimulation(Model, Loss, data, Clients)
        {
            Strategy = StrategyOf(strategy),
            SecureAggregation = isSecure,
            Compression = Parse(updates),
            ModelCompression = Parse(models),
            Workers = 2,
        };

        await simulation.RunRoundAsync();
        await simulation.EvaluateAsync(data);
        await simulation.RunRoundAsync();

        AssertStatistics(simulation.Model, rounds: 2, WeightedMean);
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("fedadam", true, null, "int8")]
    [InlineData("fedavgm", false, "topk:0.1", null)]
    [InlineData("scaffold", false, null, null)]
    public async Task A_coordinator_and_its_devices_have_the_weighted_mean(string strategy, bool isSecure, string? updates, string? models)
    {
        await using FederatedServer server = await FederatedServer.StartAsync(Model(), Loss, federation.Options(rounds: 2, clients: 3) with
        {
            MinimumClients = 3,
            CreateStrategy = () => StrategyOf(strategy),
            SecureAggregation = isSecure,
            Compression = Parse(updates),
            ModelCompression = Parse(models),
            TestData = data,
        });

        Task[] devices = [.. Enumerable.Range(0, Clients.Length).Select(TrainAsync)];
        await Task.WhenAll([.. devices, LocalFederation.RoundsOfAsync(server)]).WaitAsync(LocalFederation.Timeout);

        AssertStatistics(server.Model, rounds: 2, WeightedMean);

        async Task TrainAsync(int client)
        {
            using var device = new FederatedClient(Model(), Loss, data, federation.DeviceOptions(server, client), Clients[client]);
            await device.RunAsync();
            AssertStatistics(device.Model, rounds: 2, WeightedMean);
        }
    }

    [Fact]
    public async Task A_hidden_layer_matches_the_average_of_plain_training_loops()
    {
        using var scope = NewDisposeScope();
        using Sequential first = Deep();
        using var simulation = new FederatedSimulation(Copy, Loss, data, Clients) { Workers = 1 };
        await simulation.RunRoundAsync();

        Dictionary<string, Tensor> expected = [];
        foreach (int[] samples in Clients)
        {
            using Sequential local = Copy();
            using var optimizer = optim.SGD(local.parameters(), simulation.Local.LearningRate);
            (Tensor features, Tensor labels) = data.Gather([.. samples.Select(static sample => (long)sample)], CPU);
            Loss(local.call(features), labels).backward();
            optimizer.step();
            foreach ((string name, Tensor value) in local.state_dict().Where(static entry => entry.Value.is_floating_point()))
            {
                expected[name] = (value.detach() * samples.Length / data.Count) + (expected.GetValueOrDefault(name) ?? zeros_like(value));
            }
        }

        Dictionary<string, Tensor> actual = simulation.Model.state_dict();
        Assert.Contains("1.running_var", expected.Keys);
        Assert.All(expected, entry => Assert.True(entry.Value.allclose(actual[entry.Key], rtol: 1e-4, atol: 1e-4), entry.Key));

        static Sequential Deep() => nn.Sequential(nn.Linear(2, 3), nn.BatchNorm1d(3), nn.Tanh(), nn.Linear(3, 2));

        Sequential Copy()
        {
            Sequential copy = Deep();
            copy.load_state_dict(first.state_dict());
            return copy;
        }
    }

    [Theory]
    [InlineData(null)]
    [InlineData(100)]
    public async Task Measured_statistics_replace_the_running_ones_unless_weights_are_capped(int? cap)
    {
        using var simulation = new FederatedSimulation(Model, Loss, data, Clients) { MaxClientWeight = cap, Workers = 2 };
        FederatedRound round = await simulation.RunRoundAsync();

        await simulation.MeasureStatisticsAsync(round, default);

        double initialShare = cap is null ? 0 : 1 - Momentum;
        double mean = (1 - initialShare) * WeightedMean(Array.ConvertAll(Large, static own => (double)own.Average()));
        double variance = initialShare + ((1 - initialShare) * WeightedMean(Array.ConvertAll(Large, VarianceOf)));
        Assert.Equal(mean, BufferOf(simulation.Model, "running_mean")[0], 1e-5 * mean);
        Assert.Equal(variance, BufferOf(simulation.Model, "running_var")[0], 1e-5 * variance);
    }

    [Fact]
    public async Task Stale_updates_keep_the_variance_among_those_measured()
    {
        using var simulation = new FederatedSimulation(Model, Loss, data, Clients) { Strategy = new FedBuff(1), Workers = 1 };
        double min = Small.Min(VarianceOf);

        // Adding the three clients' changes of the initial variance, 1, would make it negative.
        for (int round = 0; round < 8; round++)
        {
            await simulation.RunRoundAsync();
            Assert.InRange(BufferOf(simulation.Model, "running_var")[1], min, 0.51);
        }
    }

    [Fact]
    public async Task A_robust_strategy_takes_the_median()
    {
        using var simulation = new FederatedSimulation(Model, Loss, data, Clients) { Strategy = new TrimmedMean(0.1), Workers = 1 };
        await simulation.RunRoundAsync();
        AssertStatistics(simulation.Model, rounds: 1, static values => values.Order().ElementAt(1));
    }

    [Theory]
    [InlineData("fedper")]
    [InlineData("ditto")]
    public async Task A_personal_model_has_its_own_statistics(string strategy)
    {
        using var simulation = new FederatedSimulation(Model, Loss, data, Clients) { Strategy = StrategyOf(strategy), Workers = 1 };
        await simulation.RunRoundAsync();
        await simulation.RunRoundAsync();

        using nn.Module personal = simulation.CreateClientModel(1);
        AssertStatistics(personal, rounds: 2, static values => values[1]);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_batch_of_one_sample_leaves_the_statistics_finite(bool skipsHooks)
    {
        Func<nn.Module<Tensor, Tensor>> create = skipsHooks ? static () => new WithoutHooks() : Model;
        using var simulation = new FederatedSimulation(create, Loss, data, Clients) { Local = new(1, 2, 0.1), Workers = 1 };
        await simulation.RunRoundAsync();
        Assert.All(BufferOf(simulation.Model, "running_var"), static variance => Assert.InRange(variance, 1e-3, 1e5));
    }

    [Fact]
    public async Task A_variance_beyond_the_limit_is_named()
    {
        using var amounts = new InMemoryDataset(data.Features * 1000, data.Labels.clone());
        using var simulation = new FederatedSimulation(Model, Loss, amounts, Clients) { Workers = 1 };
        var error = await Assert.ThrowsAsync<FederatedException>(() => simulation.RunRoundAsync());
        Assert.Matches("'0.running_var' has reached .* scale the features", error.Message);
    }

    [Fact]
    public async Task A_private_coordinator_refuses_the_model_before_it_writes_a_file()
    {
        FederatedServerOptions options = federation.Options(1, 3) with { CreatePrivacy = static () => new ClientPrivacy(1, 1e-5) };
        var error = await Assert.ThrowsAsync<FederatedException>(() => FederatedServer.StartAsync(Model(), Loss, options));
        Assert.Matches("^differential privacy does not cover .* '0.running_mean'", error.Message);
        Assert.Empty(Directory.GetFileSystemEntries(federation.Folder));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task An_edge_device_is_refused()
    {
        FederatedServerOptions options = federation.Options(1, 1) with { CreateTrainingPackage = static _ => [1] };
        await using FederatedServer server = await FederatedServer.StartAsync(Model(), Loss, options);
        using var device = new DeviceClient(federation.DeviceOptions(server, 0));

        var error = await Assert.ThrowsAsync<FederatedException>(() => device.DownloadPackageAsync([], 9, static () => new(0), default));

        Assert.Contains("edge devices cannot update the running statistics", error.Message, StringComparison.Ordinal);
    }

    private static Sequential Model() => nn.Sequential(nn.BatchNorm1d(2, momentum: Momentum), nn.Linear(2, 2));

    private static Tensor Loss(Tensor output, Tensor labels) => nn.functional.cross_entropy(output, labels);

    private static CompressionSpec? Parse(string? method) => method is null ? null : CompressionSpec.Parse(method);

    private static FedAvg StrategyOf(string name) => name switch
    {
        "fedadam" => new FedAdam(1),
        "fedavgm" => new FedAvgM(0.9),
        "scaffold" => new Scaffold(Clients.Length),
        "feddyn" => new FedDyn(0.1, Clients.Length),
        "fednova" => new FedNova(),
        "fedper" => new FedPer(1),
        "ditto" => new Ditto(0.1),
        _ => new FedAvg(),
    };

    private static float[] BufferOf(nn.Module model, string name) => model.get_buffer($"0.{name}")!.data<float>().ToArray();

    private static double VarianceOf(float[] values) => values.Sum(value => Math.Pow(value - values.Average(), 2)) / (values.Length - 1);

    private static double WeightedMean(double[] ofClients) => ((2 * ofClients[0]) + (3 * ofClients[1]) + (5 * ofClients[2])) / 10;

    // Each round is one batch for each client, which moves its statistics halfway to those of its samples.
    private static void AssertStatistics(nn.Module model, int rounds, Func<double[], double> combine)
    {
        double initialShare = Math.Pow(1 - Momentum, rounds);
        foreach ((int feature, float[][] values) in new[] { Large, Small }.Index())
        {
            double mean = (1 - initialShare) * combine(Array.ConvertAll(values, static own => (double)own.Average()));
            double variance = initialShare + ((1 - initialShare) * combine(Array.ConvertAll(values, VarianceOf)));
            Assert.Equal(mean, BufferOf(model, "running_mean")[feature], 1e-5 * mean);
            Assert.Equal(variance, BufferOf(model, "running_var")[feature], 1e-5 * variance);
        }
    }

    private sealed class WithoutHooks : nn.Module<Tensor, Tensor>
    {
        private readonly BatchNorm1d norm = nn.BatchNorm1d(2, momentum: Momentum);

        public WithoutHooks()
            : base(nameof(WithoutHooks)) => register_module("0", norm);

        public override Tensor forward(Tensor input) => norm.forward(input);
    }
}
