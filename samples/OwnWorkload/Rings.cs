// dotnet build -c Release -o bin
// skein train rings --workloads bin/OwnWorkload.dll --workers 2 --strategy sharded --run-dir run
using Skein.Training;
using Skein.Training.Data;
using Skein.Workloads;
using static TorchSharp.torch;

namespace OwnWorkload;

public static class Rings
{
    // skein finds every public static Workload in the assembly.
    public static Workload Workload { get; } = new()
    {
        Name = "rings",
        Description = "Points on three concentric rings",
        Models = [new("mlp", _ => CreateModel(), TensorPlan: TensorParallelPlan.Mlp)],
        LoadDataAsync = _ => Task.FromResult(new WorkloadData(Points(1200, seed: 1), Points(300, seed: 2))),
        Loss = (output, labels) => nn.functional.cross_entropy(output, labels),
        Defaults = new Hyperparameters(Epochs: 10, BatchSize: 60, Optimizer: "adam", LearningRate: 0.02),
    };

    private static nn.Module<Tensor, Tensor> CreateModel() => nn.Sequential(nn.Linear(2, 64), nn.ReLU(), nn.Linear(64, 3));

    // Every worker loads the data, so it must be the same each time.
    private static InMemoryDataset Points(int count, long seed)
    {
        using var scope = NewDisposeScope();
        random.manual_seed(seed);
        var ring = randint(0, 3, count, dtype: int64);
        var radius = ring + 1 + randn(count) * 0.1;
        var angle = rand(count) * (2 * Math.PI);
        return new InMemoryDataset(stack([radius * angle.cos(), radius * angle.sin()], 1), ring);
    }
}
