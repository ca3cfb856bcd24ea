using Skein.Training;
using Skein.Training.Data;
using Skein.Training.LibTorch;
using Skein.Workloads;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>A regression that is trained in full batches, so that a plain TorchSharp loop can repeat any run of it.</summary>
internal static class LinearProblem
{
    public const int Rows = 4, Steps = 6;
    public const double Rate = 0.1;

    private static readonly float[] Features = [1, 2, -1, 0.5f, 3, -2, 0, 1], Labels = [4, -3, 9, 1];

    /// <summary>The rows as a device's own table.</summary>
    public static IEnumerable<string> Table => Labels
        .Select(static (label, row) => FormattableString.Invariant($"{Features[2 * row]},{Features[(2 * row) + 1]},{label}"))
        .Prepend("a,b,label");

    public static Workload Named(string name)
    {
        NativeLibTorch.Load();
        return new Workload
        {
            Name = name,
            Description = "A linear regression",
            Models = [new("linear", static _ => CreateModel())],
            LoadDataAsync = static _ => Task.FromResult(new WorkloadData(Data(), Data())),
            Objective = new Objective(Loss),
            Defaults = new Hyperparameters(Steps, Rows, "sgd", Rate),
        };

        static InMemoryDataset Data() => new(tensor(Features, [Rows, 2]), tensor(Labels));
    }

    public static Tensor Loss(Tensor output, Tensor labels) => nn.functional.mse_loss(output.squeeze(1), labels);

    /// <summary>Asserts that a run saved the weights of PyTorch's usual loop with these settings.</summary>
    public static void AssertTrained(string run, Workload workload, string optimizer, double decay, double? norm)
    {
        using var scope = NewDisposeScope();
        using Sequential model = CreateModel();
        using optim.Optimizer update = optimizer switch
        {
            "sgd" => optim.SGD(model.parameters(), Rate, weight_decay: decay),
            "momentum" => optim.SGD(model.parameters(), Rate, momentum: 0.9, weight_decay: decay),
            "adam" => optim.Adam(model.parameters(), Rate, weight_decay: decay),
            _ => optim.AdamW(model.parameters(), Rate, weight_decay: decay),
        };
        for (int step = 0; step < Steps; step++)
        {
            update.zero_grad();
            Loss(model.call(tensor(Features, [Rows, 2])), tensor(Labels)).backward();
            if (norm is { } max) nn.utils.clip_grad_norm_(model.parameters(), max);
            update.step();
        }

        using TrainedModel trained = TrainedModel.Load(run, workload);
        Assert.Equal(WeightsOf(model), WeightsOf(trained.Module), static (expected, actual) => Math.Abs(expected - actual) < 1e-5);
    }

    private static float[] WeightsOf(nn.Module model) => [.. model.parameters().SelectMany(static one => one.data<float>().ToArray())];

    private static Sequential CreateModel()
    {
        Sequential model = nn.Sequential(nn.Linear(2, 1));
        foreach (Parameter parameter in model.parameters()) nn.init.constant_(parameter, 0.5);
        return model;
    }
}
