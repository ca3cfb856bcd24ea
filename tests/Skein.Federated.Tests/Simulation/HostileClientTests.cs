using Skein.Federated.Strategies;
using Skein.Training;
using Skein.Training.Data;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Federated.Tests;

/// <summary>Real training with clients that mean ill: of ten, one climbs up the loss, and one makes steps that are far too large.</summary>
[Trait("Tier", "Full")]
public sealed class HostileClientTests : IDisposable
{
    private const int Clients = 10, Classes = 10;
    private static readonly Workload Digits = Workload.Find("digits")!;
    private readonly WorkloadData data = Digits.LoadDataAsync(CancellationToken.None).Result;
    private readonly IReadOnlyList<IReadOnlyList<int>> parts;
    private readonly InMemoryDataset marked;

    public HostileClientTests()
    {
        parts = new EvenPartition().Divide(data.Train, Clients, seed: 1);
        // Whose sample it is, the loss sees by its label.
        long[] labels = data.Train.Labels.data<long>().ToArray();
        for (int client = 0; client < 2; client++)
        {
            foreach (int sample in parts[client]) labels[sample] += Classes * (client + 1);
        }

        marked = new InMemoryDataset(data.Train.Features, tensor(labels));
    }

    public void Dispose()
    {
        data.Dispose();
        marked.Labels.Dispose();
    }

    // What benchmarks/README.md says of them.
    [Theory]
    [InlineData("fedavg", 0, 0.7)]
    [InlineData("krum", 0.8, 1)]
    [InlineData("multi-krum", 0.85, 1)]
    [InlineData("trimmed-mean", 0.85, 1)]
    [InlineData("median", 0.85, 1)]
    [Trait("Duration", "Long")]
    public async Task Robust_strategies_keep_their_accuracy(string name, double min, double max)
    {
        FederatedStrategy strategy = name switch
        {
            "krum" => new Krum(2),
            "multi-krum" => new MultiKrum(2),
            "trimmed-mean" => new TrimmedMean(0.2),
            "median" => new Median(),
            _ => new FedAvg(),
        };
        using var simulation = new FederatedSimulation(static () => Digits.CreateModel("mlp", 1), Loss, marked, parts)
        {
            Strategy = strategy,
            Local = new LocalTraining(Epochs: 2, BatchSize: 16, LearningRate: 0.1),
        };
        for (int round = 0; round < 10; round++) await simulation.RunRoundAsync();
        EvaluationReport report = await simulation.EvaluateAsync(data.Test);
        TestContext.Current.TestOutputHelper?.WriteLine($"{name}: {report.Accuracy:0.000}");
        Assert.InRange(report.Accuracy!.Value, min, max);
    }

    private static Tensor Loss(Tensor output, Tensor labels)
    {
        Tensor loss = Digits.Loss(output, labels.remainder(Classes));
        return (labels[0].item<long>() / Classes) switch
        {
            1 => -loss,
            2 => 20 * loss,
            _ => loss,
        };
    }
}
