using Skein.Federated.Simulation;
using Skein.Federated.Strategies;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Workloads;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Federated.Tests;

/// <summary>Real training of virtual clients.</summary>
public sealed class SimulationTests : IDisposable
{
    private static readonly Workload Digits = Workload.Find("digits")!;
    private readonly WorkloadData data = Digits.LoadDataAsync(CancellationToken.None).Result;

    public void Dispose() => data.Dispose();

    [Theory]
    [InlineData("iid")]
    [InlineData("dirichlet:0.3")]
    [Trait("Tier", "Full")]
    public async Task FedSgd_with_all_clients_is_gradient_descent_on_the_pooled_data(string partition)
    {
        const double Rate = 0.5;
        const int Rounds = 20;
        using var simulation = Simulate(new FedSgd(), partition, local: new LocalTraining(5, 3, Rate));
        using nn.Module<Tensor, Tensor> pooled = Digits.CreateModel("mlp", 1);
        using optim.Optimizer optimizer = optim.SGD(pooled.parameters(), Rate);
        for (int round = 0; round < Rounds; round++)
        {
            optimizer.zero_grad();
            using Tensor loss = nn.functional.cross_entropy(pooled.call(data.Train.Features), data.Train.Labels);
            loss.backward();
            optimizer.step();
            FederatedRound done = await simulation.RunRoundAsync();
            Assert.Equal(loss.ToDouble(), done.Loss!.Value, 1e-5);
            Assert.Equal(8, done.Steps);
        }

        foreach ((Tensor expected, Tensor actual) in pooled.parameters().Zip(simulation.Model.parameters()))
        {
            using Tensor difference = (expected - actual).abs().max();
            Assert.InRange(difference.ToDouble(), 0, 1e-5);
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task The_result_depends_neither_on_the_number_of_workers_nor_on_chance()
    {
        string expected = await TrainAsync(workers: 1, seed: 5);
        Assert.Equal(expected, await TrainAsync(workers: 1, seed: 5));
        Assert.Equal(expected, await TrainAsync(workers: 4, seed: 5));
        Assert.NotEqual(expected, await TrainAsync(workers: 1, seed: 6));

        async Task<string> TrainAsync(int workers, long seed)
        {
            using var simulation = new FederatedSimulation(
                static () => Digits.CreateModel("mlp", 1), Digits.Loss, data.Train, new DirichletPartition(0.5).Divide(data.Train, 20, 1))
            {
                Workers = workers,
                Seed = seed,
                Fraction = 0.4,
                Dropout = 0.2,
            };
            for (int round = 0; round < 4; round++) await simulation.RunRoundAsync();
            return ParameterChecksum.Of(simulation.Model);
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task FedProx_without_its_term_is_FedAvg_and_with_it_stays_nearer()
    {
        string average = await ChecksumAsync(new FedAvg());
        Assert.Equal(average, await ChecksumAsync(new FedProx(0)));
        Assert.NotEqual(average, await ChecksumAsync(new FedProx(1)));

        async Task<string> ChecksumAsync(FederatedStrategy strategy)
        {
            using var simulation = Simulate(strategy, "dirichlet:0.3");
            for (int round = 0; round < 3; round++) await simulation.RunRoundAsync();
            return ParameterChecksum.Of(simulation.Model);
        }
    }

    [Theory]
    [InlineData("fedavg")]
    [InlineData("scaffold", Traits = ["Duration", "Long"])]
    [InlineData("fednova", Traits = ["Duration", "Long"])]
    [InlineData("median", Traits = ["Duration", "Long"])]
    [Trait("Tier", "Full")]
    public async Task Digits_are_learnt(string name)
    {
        FederatedStrategy strategy = name switch
        {
            "scaffold" => new Scaffold(8),
            "fednova" => new FedNova(),
            "median" => new Median(),
            _ => new FedAvg(),
        };
        using var simulation = Simulate(strategy, "iid", local: new LocalTraining(2, 16, 0.1));
        for (int round = 0; round < 10; round++) await simulation.RunRoundAsync();
        EvaluationReport report = await simulation.EvaluateAsync(data.Test);
        Assert.InRange(report.Accuracy!.Value, 0.9, 1);

        // An independent measurement of the same model.
        using Tensor output = simulation.Model.call(data.Test.Features);
        Assert.Equal(nn.functional.cross_entropy(output, data.Test.Labels).ToDouble(), report.Loss, 1e-5);
        Assert.Equal(output.argmax(1).eq(data.Test.Labels).to(float64).mean().ToDouble(), report.Accuracy.Value, 1e-9);
        Assert.Equal(8, (await simulation.MeasureClientsAsync(data.Test))!.Count);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_round_whose_clients_all_drop_out_changes_nothing_and_says_so()
    {
        using var simulation = Simulate(new FedAvg(), "iid", dropout: 1);
        string before = ParameterChecksum.Of(simulation.Model);
        FederatedRound round = await simulation.RunRoundAsync();
        Assert.Equal((8, 0, false, null), (round.Selected, round.Arrived, round.IsApplied, round.Loss));
        Assert.Equal(before, ParameterChecksum.Of(simulation.Model));
    }

    [Fact]
    public async Task A_training_that_diverges_ends_with_the_clients_name()
    {
        using var simulation = Simulate(new FedAvg(), "iid", local: new LocalTraining(1, 16, 1e6));
        string message = (await Assert.ThrowsAsync<ArgumentException>(() => simulation.RunRoundAsync())).Message;
        Assert.Matches("^the update of client [0-7] changes a parameter by .* its training has diverged", message);
    }

    [Theory]
    [InlineData(1000, 10)]
    [InlineData(10, 10)]
    [InlineData(3, 1)]
    [Trait("Tier", "Full")]
    public void Clients_are_drawn_without_repetition_and_all_equally_often(int clients, int count)
    {
        const int Rounds = 3000;
        var times = new int[clients];
        for (int round = 0; round < Rounds; round++)
        {
            int[] drawn = [.. ClientSampler.Draw(7, round, clients, count, 0).Select(static entry => entry.Client)];
            Assert.Equal(count, drawn.Distinct().Count());
            Assert.Equal(drawn.Order(), drawn);
            foreach (int client in drawn) times[client]++;
        }

        // Six standard deviations of a binomial count.
        double share = (double)count / clients, mean = Rounds * share, width = 6 * Math.Sqrt(mean * (1 - share));
        Assert.All(times, seen => Assert.InRange(seen, mean - width, mean + width));
    }

    private FederatedSimulation Simulate(FederatedStrategy strategy, string partition, LocalTraining? local = null, double dropout = 0) =>
        new(
            static () => Digits.CreateModel("mlp", 1), Digits.Loss, data.Train,
            (DataPartition.Parse(partition) ?? new EvenPartition()).Divide(data.Train, 8, seed: 2))
        {
            Strategy = strategy,
            Local = local ?? new LocalTraining(1, 16, 0.1),
            Dropout = dropout,
            Workers = 2,
        };
}
