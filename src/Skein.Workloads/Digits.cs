using System.Text.Json.Nodes;
using Skein.Training;
using Skein.Workloads.Models;

namespace Skein.Workloads;

/// <summary>
/// 1,797 handwritten digits of 8×8 pixels, part of this assembly: every fifth, from the first, is for testing (360), the others are
/// for training (1,437), both in the order of the file. Pixels are scaled from 0..16 to 0..1.
/// </summary>
internal static class Digits
{
    private const int Count = 1_797;
    private const int Pixels = 64;
    private const int TestEvery = 5;

    internal static Workload Workload { get; } = new()
    {
        Name = "digits",
        Description = "1,797 handwritten digits of 8×8 pixels; no download needed",
        // No dropout and no batch normalization: any number of workers computes what one does.
        Models = [new("mlp", _ => nn.Sequential(Mlp.Layers(Pixels, 128, 10)), TensorPlan: TensorParallelPlan.Mlp)],
        LoadDataAsync = _ => Task.FromResult(Load()),
        Defaults = new Hyperparameters(Epochs: 20, BatchSize: 48, Optimizer: "momentum", LearningRate: 0.05),
        DescribeModel = static model => new()
        {
            Architecture = new("digits", model),
            Task = ModelTasks.Classification,
            Preprocessing = new() { ["kind"] = "standardize", ["mean"] = new JsonArray(0), ["std"] = new JsonArray(16) },
            Labels = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"],
            Input = new("float32", [Pixels]),
        },
    };

    private static WorkloadData Load()
    {
        using var scope = NewDisposeScope();
        Tensor all = tensor(EmbeddedTable.Read(typeof(Digits).Assembly, "digits.csv.gz", hasHeader: false), Count, Pixels + 1);
        Tensor isTest = arange(Count).remainder(TestEvery).eq(0);
        return new WorkloadData(Rows(isTest.logical_not()), Rows(isTest));

        InMemoryDataset Rows(Tensor mask) => new(all.narrow(1, 0, Pixels)[mask] / 16, all.select(1, Pixels)[mask].to(int64));
    }
}
