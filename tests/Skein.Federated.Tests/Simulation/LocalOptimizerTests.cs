using Skein.Federated.Server;
using Skein.Federated.Strategies;
using Skein.Federated.Tests.Devices;
using Skein.Training.Data;
using static Skein.Federated.Tests.Devices.LocalFederation;
using static TorchSharp.torch;

namespace Skein.Federated.Tests;

/// <summary>Clients that train y = w x from w = 0 towards 1, with optimizers other than plain SGD.</summary>
public sealed class LocalOptimizerTests
{
    private static readonly LocalTraining TwoSteps = new(Epochs: 2, BatchSize: 4, LearningRate: 0.1);

    // The gradients are −2 and then 2 (w − 1), plus FedProx's μ w. Adam's first step is the learning rate.
    [Theory]
    [InlineData("sgd", 0, 0.36)]
    [InlineData("momentum", 0, 0.54)]
    [InlineData("momentum", 1, 0.52)]
    [InlineData("adam", 0, 0.199588)]
    public async Task A_round_equals_two_steps_computed_by_hand(string optimizer, double proximity, float expected)
    {
        using InMemoryDataset data = Constant(4, 1);
        using var simulation = new FederatedSimulation(Line, SquaredError, data, [[0, 1, 2, 3]])
        {
            Local = TwoSteps with { Optimizer = optimizer },
            Strategy = proximity == 0 ? new FedAvg() : new FedProx(proximity),
            Workers = 1,
        };
        await simulation.RunRoundAsync();
        Assert.Equal(expected, WeightOf(simulation.Model), 1e-5);
    }

    [Fact]
    public async Task A_custom_optimizer_is_used_unless_the_strategy_assumes_sgd()
    {
        using InMemoryDataset data = Constant(4, 1);
        using FederatedSimulation averaged = Create(new FedAvg());
        await averaged.RunRoundAsync();
        Assert.Equal(0.46f, WeightOf(averaged.Model), 1e-6);
        foreach (FederatedStrategy strategy in (FederatedStrategy[])[new Scaffold(1), new FedNova(), new FedSgd()])
        {
            using FederatedSimulation refused = Create(strategy);
            Assert.Throws<NotSupportedException>(refused.Validate);
        }

        FederatedSimulation Create(FederatedStrategy strategy) => new(Line, SquaredError, data, [[0, 1, 2, 3]])
        {
            Local = TwoSteps,
            Strategy = strategy,
            CreateOptimizer = static (parameters, rate) => optim.SGD(parameters, rate, momentum: 0.5),
            Workers = 1,
        };
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_device_uses_the_optimizer_that_the_coordinator_names()
    {
        using var federation = new LocalFederation();
        FederatedServerOptions options = federation.Options(1, 1) with { Local = TwoSteps with { Optimizer = "momentum" } };
        Assert.Throws<ArgumentException>(() => FederatedServer.Validate(options with { CreateStrategy = static () => new FedNova() }));
        await using FederatedServer server = await FederatedServer.StartAsync(Line(), SquaredError, options);
        Task<float> weight = TrainAsync(federation.DeviceOptions(server, 0), 4, 1);
        await RoundsOfAsync(server);
        Assert.Equal(0.54f, await weight, 1e-6);
    }
}
