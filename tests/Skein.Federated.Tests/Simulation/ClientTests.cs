using Skein.Federated.Simulation;
using Skein.Federated.Strategies;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using Skein.Training.Data;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Federated.Tests;

/// <summary>Clients that differ, keep something for themselves, or send less.</summary>
[Trait("Tier", "Full")]
public sealed class ClientTests : IDisposable
{
    private const int Parameters = (64 * 128) + 128 + (128 * 10) + 10;
    private static readonly Workload Digits = Workload.Find("digits")!;
    private readonly WorkloadData data = Digits.LoadDataAsync(CancellationToken.None).Result;
    private readonly IReadOnlyList<IReadOnlyList<int>> twoLabels;

    public ClientTests() => twoLabels = new ShardPartition(2).Divide(data.Train, 8, seed: 2);

    public void Dispose() => data.Dispose();

    [Fact]
    public async Task Clients_with_few_labels_are_served_best_by_models_of_their_own()
    {
        (double common, long bytes) = await TrainAsync(new FedAvg());
        (double layers, long fewer) = await TrainAsync(new FedPer(1));
        (double own, long same) = await TrainAsync(new Ditto(0.1));
        Assert.Equal((8 * 4 * Parameters, 8 * 4 * (Parameters - 1290), 8 * 4 * Parameters), (bytes, fewer, same));
        Assert.InRange(layers, common + 0.05, 1);
        Assert.InRange(own, common + 0.05, 1);

        async Task<(double Accuracy, long BytesUp)> TrainAsync(FederatedStrategy strategy)
        {
            using var simulation = Simulate(strategy);
            FederatedRound round = await simulation.RunRoundAsync();
            for (int i = 0; i < 4; i++) await simulation.RunRoundAsync();
            IReadOnlyList<double>? accuracies = await simulation.MeasureClientsAsync(data.Test);
            Assert.Equal(8, accuracies!.Count);
            return (accuracies.Average(), round.BytesUp);
        }
    }

    [Fact]
    public async Task With_Ditto_and_no_pull_a_client_learns_as_if_it_were_alone()
    {
        using var all = Simulate(new Ditto(0));
        using var alone = new FederatedSimulation(static () => Digits.CreateModel("mlp", 1), Digits.Loss, data.Train, [twoLabels[0]]);
        for (int i = 0; i < 3; i++)
        {
            await all.RunRoundAsync();
            await alone.RunRoundAsync();
        }

        Assert.Equal((await alone.MeasureClientsAsync(data.Test))![0], (await all.MeasureClientsAsync(data.Test))![0], 1e-9);
    }

    [Fact]
    public async Task A_clients_accuracy_is_that_on_data_like_its_own()
    {
        using var simulation = Simulate(new FedAvg());
        await simulation.RunRoundAsync();
        double whole = (await simulation.EvaluateAsync(data.Test)).Accuracy!.Value;
        int[] all = [.. Enumerable.Range(0, data.Test.Count)];
        IReadOnlyList<double> accuracies = (await simulation.MeasureClientsAsync(data.Test, [.. Enumerable.Repeat(all, 8)]))!;
        Assert.All(accuracies, accuracy => Assert.Equal(whole, accuracy, 1e-9));

        // Else by the share of each digit among its own samples.
        using Tensor output = simulation.Model.call(data.Test.Features);
        using Tensor right = output.argmax(1).eq(data.Test.Labels);
        double[] shares = [.. Enumerable.Range(0, 10).Select(digit => right[data.Test.Labels.eq(digit)].to(float64).mean().item<double>())];
        long[] digits = data.Train.Labels.data<long>().ToArray();
        accuracies = (await simulation.MeasureClientsAsync(data.Test))!;
        for (int client = 0; client < 8; client++)
        {
            Assert.Equal(twoLabels[client].Average(sample => shares[digits[sample]]), accuracies[client], 1e-9);
        }
    }

    [Theory]
    [InlineData("fp16", 1.99, 2.0)]
    [InlineData("int8", 3.9, 4.0)]
    [InlineData("topk:0.05", 20, 40)]
    [Trait("Duration", "Long")]
    public async Task Compressed_updates_take_fewer_bytes_and_teach_as_well(string method, double min, double max)
    {
        using var simulation = new FederatedSimulation(
            static () => Digits.CreateModel("mlp", 1), Digits.Loss, data.Train, new EvenPartition().Divide(data.Train, 8, 1))
        {
            Local = new LocalTraining(2, 16, 0.1),
            Compression = CompressionSpec.Parse(method),
            ModelCompression = CompressionSpec.Parse("fp16"),
        };
        FederatedRound round = await simulation.RunRoundAsync();
        Assert.InRange(4.0 * 8 * Parameters / round.BytesUp, min, max);
        Assert.InRange(4.0 * 8 * Parameters / round.BytesDown, 2.0 - 0.01, 2.0);
        for (int i = 0; i < 9; i++) await simulation.RunRoundAsync();
        Assert.InRange((await simulation.EvaluateAsync(data.Test)).Accuracy!.Value, 0.88, 1);
    }

    [Fact]
    public async Task Asynchronous_clients_of_different_speed_learn_the_same_on_any_number_of_workers()
    {
        (string one, double accuracy) = await TrainAsync(workers: 1);
        Assert.Equal(one, (await TrainAsync(workers: 3)).Checksum);
        Assert.InRange(accuracy, 0.8, 1);

        async Task<(string Checksum, double Accuracy)> TrainAsync(int workers)
        {
            using var simulation = new FederatedSimulation(
                static () => Digits.CreateModel("mlp", 1), Digits.Loss, data.Train, new EvenPartition().Divide(data.Train, 20, 1))
            {
                Strategy = new FedBuff(4),
                Fraction = 0.5,
                Workers = workers,
                Local = new LocalTraining(2, 16, 0.1),
                Profiles = static client => new ClientProfile { Speed = 100 * (1 + client), Work = client % 2 == 0 ? 1 : 0.5 },
            };
            for (int i = 0; i < 30; i++)
            {
                // An audit adds them up.
                FederatedRound round = await simulation.RunRoundAsync();
                Assert.Equal((4, 4, 0), (round.Members.Count, round.Arrived, round.Dropped.Count));
            }

            return (ParameterChecksum.Of(simulation.Model), (await simulation.EvaluateAsync(data.Test)).Accuracy!.Value);
        }
    }

    [Fact]
    public async Task Books_teach_a_language_model_together()
    {
        Workload language = Workload.Find("language-model")!;
        using WorkloadData text = await language.LoadDataAsync(CancellationToken.None);
        // The first window of each.
        int[][] books =
            [.. language.NaturalClients!(text.Train).Where(static book => book.Count > 0).Select(static book => new[] { book[0] })];
        Assert.Equal(44, books.Length);
        using var simulation = new FederatedSimulation(
            () => language.CreateModel(language.Models[0].Name, 1), language.Loss, text.Train, books)
        {
            Fraction = 0.05,
            Workers = 1,
        };
        // It knows nothing of 256 letters, and then something of books that it has not seen.
        Assert.Equal(Math.Log(256), (await simulation.RunRoundAsync()).Loss!.Value, 0.2);
        await simulation.RunRoundAsync();
        Assert.InRange((await simulation.RunRoundAsync()).Loss!.Value, 2, 5);
    }

    [Fact]
    public async Task A_million_clients_need_no_more_than_ten()
    {
        var clients = new DrawnClients(data.Train.Count, 1_000_000, 20, seed: 3);
        Assert.Equal(clients[999_999], clients[999_999]);
        Assert.NotEqual(clients[0], clients[1]);
        using var simulation = new FederatedSimulation(static () => Digits.CreateModel("mlp", 1), Digits.Loss, data.Train, clients)
        {
            Fraction = 1e-5,
        };
        long before = GC.GetTotalMemory(forceFullCollection: true);
        FederatedRound round = await simulation.RunRoundAsync();
        Assert.Equal((10, 200L), (round.Arrived, round.Samples));
        // No lower bound: pooled buffers of earlier tests may be released meanwhile.
        Assert.InRange(GC.GetTotalMemory(forceFullCollection: true) - before, long.MinValue, 2_000_000);
    }

    private FederatedSimulation Simulate(FederatedStrategy strategy) =>
        new(static () => Digits.CreateModel("mlp", 1), Digits.Loss, data.Train, twoLabels) { Strategy = strategy, Workers = 2 };
}
