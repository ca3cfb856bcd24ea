using System.CommandLine;
using Skein.Training;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Benchmarks;

/// <summary>One rank of the custom training loop that <c>scaling/curve.py</c> times: an MLP of 1.9 million parameters.</summary>
internal static class CustomLoopWorker
{
    private const int Inputs = 784, Width = 1024, Classes = 10, Batches = 8, Epochs = 1000;

    public static Command Command()
    {
        var batchSize = new Argument<int>("batch-size");
        var command = new Command("custom-loop-worker") { batchSize };
        command.Hidden = true;
        command.SetAction(parsed => Train(parsed.GetRequiredValue(batchSize)));
        return command;
    }

    private static void Train(int batchSize)
    {
        random.manual_seed(1);
        using Tensor features = randn(Batches * batchSize, Inputs), labels = randint(Classes, [Batches * batchSize]);
        using var loader = utils.data.DataLoader(utils.data.TensorDataset(features, labels), batchSize, shuffle: true);
        using Sequential model =
            nn.Sequential(nn.Linear(Inputs, Width), nn.ReLU(), nn.Linear(Width, Width), nn.ReLU(), nn.Linear(Width, Classes));
        using AdamW optimizer = optim.AdamW(model.parameters(), lr: 1e-4);
        using var loop = new DistributedLoop(model, optimizer);
        foreach (int _ in loop.Epochs(Epochs))
        {
            foreach (IList<Tensor> batch in loop.Batches(loader))
            {
                using var scope = NewDisposeScope();
                loop.Step(nn.functional.cross_entropy(model.call(batch[0]), batch[1]), maxNorm: 1);
            }
        }
    }
}
