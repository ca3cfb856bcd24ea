// After dotnet tool restore && dotnet build -c Release, every strategy of the skein command can train this workload:
//   dotnet skein train spirals --workloads bin/Release/net11.0/SkeinTrain.dll --workers 2 --strategy sharded
// The commands replay, plan and federated take --workloads too.
using Skein.Training.Data;
using Skein.Workloads;
using static TorchSharp.torch;

public static class Spirals
{
    public static Workload Workload { get; } = new()
    {
        Name = "spirals",
        Description = "Points on three spiral arms",
        Models = [new("mlp", _ => CreateModel())],
        LoadDataAsync = _ =>
        {
            random.manual_seed(1);   // the same data on every rank
            return Task.FromResult(new WorkloadData(Points(3000), Points(600)));
        },
        Loss = (output, labels) => nn.functional.cross_entropy(output, labels),
        Defaults = new Hyperparameters(Epochs: 20, BatchSize: 60, Optimizer: "adam", LearningRate: 0.01),
    };

    public static nn.Module<Tensor, Tensor> CreateModel() =>
        nn.Sequential(nn.Linear(2, 64), nn.Tanh(), nn.Linear(64, 64), nn.Tanh(), nn.Linear(64, 3));

    // Points on three spiral arms, labelled by arm.
    public static InMemoryDataset Points(int count)
    {
        using var scope = NewDisposeScope();
        var arm = randint(0, 3, count);
        var radius = rand(count);
        var angle = radius * 4 + arm * (2 * Math.PI / 3) + randn(count) * 0.15;
        var points = stack([radius * angle.cos(), radius * angle.sin()], 1);
        return new InMemoryDataset(points, arm.to(int64));
    }
}
