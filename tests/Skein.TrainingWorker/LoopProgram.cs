using System.Diagnostics;
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.TrainingWorker;

/// <summary>A synchronous program with a <see cref="DistributedLoop"/>, which takes all its settings from the launcher.</summary>
internal static class LoopProgram
{
    /// <param name="mode">
    /// "run"; "wait" to slow down until a signal comes; or "die" to kill rank 1 once, in an evaluation. After "own-", the program keeps its
    /// own backward pass and step.
    /// </param>
    /// <param name="directory">Receives the model.</param>
    public static void Run(string mode, string directory)
    {
        bool stepsItself = mode.StartsWith("own-", StringComparison.Ordinal);
        mode = mode.Split('-')[^1];
        random.manual_seed(1);
        Tensor x = randn(400, 4), y = x.square().sum(1, keepdim: true);
        using var loader = utils.data.DataLoader(utils.data.TensorDataset(x, y), 9, shuffle: true);
        using var model = nn.Sequential(nn.Linear(4, 8), nn.Dropout(0.1), nn.Tanh(), nn.Linear(8, 1));
        using var optimizer = optim.AdamW(model.parameters(), 0.02);
        var scheduler = optim.lr_scheduler.ExponentialLR(optimizer, 0.99);
        using var loop = new DistributedLoop(model, optimizer, scheduler);
        int steps = 0;
        loop.ExtraState.Register(() => steps);
        string died = Path.Combine(directory, "died"), path = Path.Combine(directory, "model.bin");
        foreach (int epoch in loop.Epochs(3))
        {
            float common = rand(1).item<float>();
            foreach ((int index, IList<Tensor> batch) in loop.Batches(loader).Index())
            {
                using var scope = NewDisposeScope();
                if ((epoch, index) == (0, 0)) Console.WriteLine($"common {common} noise {rand(1).item<float>()}");
                if (mode == "wait" && (epoch, index) == (1, 3)) Console.WriteLine("waiting");
                if (mode == "wait" && epoch > 0 && index >= 3) Task.Delay(100).Wait();
                Tensor loss = nn.functional.mse_loss(model.call(batch[0]), batch[1]);
                if (stepsItself)
                {
                    optimizer.zero_grad();
                    loss.backward();
                    optimizer.step();
                }
                else
                {
                    loop.Step(loss);
                }

                loop.Log("count", ++steps);
                scheduler.step();
            }

            if (mode == "die" && epoch == 1 && loop.Rank == 1 && !File.Exists(died))
            {
                File.WriteAllText(died, "");
                Process.GetCurrentProcess().Kill();
            }

            loop.Mean(model.call(x).mean().item<float>());
            loop.Log("completed_epochs", epoch + 1);
        }

        loop.Save(path);
        using var saved = nn.Sequential(nn.Linear(4, 8), nn.Dropout(0.1), nn.Tanh(), nn.Linear(8, 1));
        if (loop.IsMain) Console.WriteLine($"result {ParameterChecksum.Of(saved.load(path))}");
    }

    /// <summary>Trains like a program that knows only one GPU, and prints where its tensors were, and its losses.</summary>
    public static async Task RunOnAsync(Device device, bool stepsItself)
    {
        random.manual_seed(1);
        Tensor x = randn(40, 4), y = x.square().sum(1, keepdim: true);
        // Only the model may name a GPU, from which the loop moves it.
        var anyOfType = new Device(device.type);
        using var loader = utils.data.DataLoader(utils.data.TensorDataset(x, y), 13, shuffle: true, device: anyOfType);
        using var model = nn.Sequential(nn.Linear(4, 8, hasBias: false), nn.BatchNorm1d(8), nn.Tanh(), nn.Linear(8, 1)).to(device);
        using var optimizer = optim.AdamW(model.parameters(), 0.02);
        using var loop = new DistributedLoop(model, optimizer);
        foreach (int epoch in loop.Epochs(2))
        {
            foreach (IList<Tensor> batch in loop.Batches(loader))
            {
                await MoveToNewThread();
                using var scope = NewDisposeScope();
                Tensor targets = batch[1] + ones(1).to(anyOfType);
                Tensor loss = nn.functional.mse_loss(model.call(batch[0]), targets);
                float mean;
                if (stepsItself)
                {
                    optimizer.zero_grad();
                    loss.backward();
                    nn.utils.clip_grad_norm_(model.parameters(), 1);
                    optimizer.step();
                    mean = (float)loop.Mean(loss.ToDouble());
                }
                else
                {
                    mean = loop.Step(loss, maxNorm: 1);
                }

                Console.WriteLine(loop.IsMain ? $"loss {mean}" : $"rank {loop.Rank} uses {targets.device}");
            }
        }
    }

    /// <summary>Trains with a <see cref="Trainer"/> on the device "cuda", and prints where the model was.</summary>
    public static async Task RunTrainerOnGpuAsync()
    {
        await using ProcessGroup group = await ProcessGroup.InitializeAsync();
        random.manual_seed(1);
        using var model = nn.Linear(4, 1).to(CUDA);
        using var strategy = new DataParallel(group);
        using var data = new InMemoryDataset(randn(16, 4), randn(16, 1));
        var trainer = new Trainer(model, static all => optim.SGD(all, 0.1), static (output, y) => nn.functional.mse_loss(output, y))
        {
            Strategy = strategy,
        };
        await trainer.FitAsync(data, epochs: 1);
        Console.WriteLine($"rank {strategy.Rank} uses {model.weight.device}");
    }

    // The continuation runs on the thread that completes the task. A thread of the pool may have had its device set before.
    private static Task MoveToNewThread()
    {
        var moved = new TaskCompletionSource();
        new Thread(moved.SetResult).UnsafeStart();
        return moved.Task;
    }
}
