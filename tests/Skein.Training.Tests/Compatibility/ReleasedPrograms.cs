using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Programs whose half-trained runs are stored in tests/compatibility/83a15663.</summary>
/// <remarks>
/// The script <c>freeze</c> compiled this file against that release, so an edit must not change what a program computes. Each returns the
/// losses of the steps that it took itself, and the final state.
/// </remarks>
internal static class ReleasedPrograms
{
    private const int Samples = 128;
    private const int BatchSize = 32;
    private const int Epochs = 3;

    /// <summary>Trains a GAN with every kind of registered state. It draws from the process's generator, so it needs a process.</summary>
    public static Dictionary<string, float[]> TrainGan(DistributedLoopOptions options)
    {
        random.manual_seed(1);
        using var loader = utils.data.DataLoader(utils.data.TensorDataset(CreateFeatures()), BatchSize, shuffle: true);
        using var generator = CreateModel(outputs: 4);
        using var critic = CreateModel(outputs: 1);
        using var average = CreateModel(outputs: 4);
        using var ofGenerator = optim.Adam(generator.parameters(), 0.01);
        using var ofCritic = optim.SGD(critic.parameters(), 0.05, momentum: 0.9);
        var generatorSchedule = optim.lr_scheduler.StepLR(ofGenerator, 2, 0.5);
        var criticSchedule = optim.lr_scheduler.ExponentialLR(ofCritic, 0.8);
        using var jitter = new Generator(2);
        using Tensor fakeSum = zeros(4);
        double[] epochLosses = new double[Epochs];
        int iterations = 0;
        List<float> losses = [];

        using var loop = new DistributedLoop(generator, ofGenerator, generatorSchedule, options);
        loop.Add(critic, ofCritic, criticSchedule);
        loop.ExtraState.Register(() => epochLosses, () => iterations);
        loop.ExtraState.Register("average", average);
        loop.ExtraState.Register("fake-sum", fakeSum);
        loop.ExtraState.Register("jitter", jitter);
        foreach (int epoch in loop.Epochs(Epochs))
        {
            foreach (IList<Tensor> batch in loop.Batches(loader))
            {
                using var scope = NewDisposeScope();
                Tensor real = batch[0] + (0.1 * rand(batch[0].shape, generator: jitter));
                Tensor fake = generator.call(rand(real.shape));
                Tensor criticLoss = critic.call(fake.detach()).softplus().mean() + (-critic.call(real)).softplus().mean();
                losses.Add(loop.Step(criticLoss, optimizer: ofCritic));
                losses.Add(loop.Step((-critic.call(fake)).softplus().mean(), optimizer: ofGenerator));

                using var noGradient = no_grad();
                foreach (var (averaged, latest) in average.parameters().Zip(generator.parameters())) averaged.mul_(0.9).add_(0.1 * latest);
                fakeSum.add_(fake.mean([0]));
                epochLosses[epoch] += losses[^1];
                iterations++;
            }

            generatorSchedule.step();
            criticSchedule.step();
        }

        return new()
        {
            ["losses"] = [.. losses],
            ["generator"] = ReadWeights(generator),
            ["critic"] = ReadWeights(critic),
            ["average"] = ReadWeights(average),
            ["fake_sum"] = [.. fakeSum.data<float>()],
            ["epoch_losses"] = Array.ConvertAll(epochLosses, static loss => (float)loss),
            ["iterations"] = [iterations],
        };
    }

    /// <summary>Trains a regression under any strategy, and saves its model. Only the main rank returns the weights.</summary>
    public static Dictionary<string, float[]> TrainRegression(DistributedLoopOptions options, string modelFile)
    {
        using var loader = utils.data.DataLoader(CreateRegressionData(), BatchSize, shuffle: true, seed: 1);
        using var model = CreateModel(outputs: 1);
        using var saved = CreateModel(outputs: 1);
        using var optimizer = optim.AdamW(model.parameters(), 0.01);
        var schedule = optim.lr_scheduler.CosineAnnealingLR(optimizer, Epochs * Samples / BatchSize);
        List<float> losses = [];

        using var loop = new DistributedLoop(model, optimizer, schedule, options);
        foreach (int _ in loop.Epochs(Epochs))
        {
            foreach (IList<Tensor> batch in loop.Batches(loader))
            {
                using var scope = NewDisposeScope();
                losses.Add(loop.Step(nn.functional.mse_loss(model.call(batch[0]), batch[1]), maxNorm: 1));
                schedule.step();
            }
        }

        loop.Save(modelFile);
        return new() { ["losses"] = [.. losses], ["model"] = loop.IsMain ? ReadWeights(saved.load(modelFile)) : [] };
    }

    /// <summary>Resumes a trainer that has a loader, and a batch size only if one is given.</summary>
    public static async Task<Dictionary<string, float[]>> FitLoaderAsync(string folder, int epochs, int? batchSize = null)
    {
        using var loader = utils.data.DataLoader(CreateRegressionData(), BatchSize);
        using var model = CreateModel(outputs: 1);
        using var optimizer = optim.SGD(model.parameters(), 0.05, momentum: 0.9);
        var checkpoints = new CheckpointOptions(folder) { Resume = true, EverySteps = 100 };
        Trainer<IList<Tensor>> trainer = batchSize is { } size
            ? new(model, optimizer, ComputeLoss) { Checkpoints = checkpoints, BatchSize = size }
            : new(model, optimizer, ComputeLoss) { Checkpoints = checkpoints };

        TrainingReport report = await trainer.FitAsync(Dataset.Of(loader), epochs);
        return new() { ["steps"] = [report.Steps], ["losses"] = [.. report.LossHistory], ["model"] = ReadWeights(model) };

        Tensor ComputeLoss(IList<Tensor> batch) => nn.functional.mse_loss(model.call(batch[0]), batch[1]);
    }

    private static Tensor CreateFeatures() => (arange(Samples * 4, dtype: float32) * 0.7).sin().reshape(Samples, 4);

    private static TorchSharp.Modules.TensorDataset CreateRegressionData()
    {
        Tensor features = CreateFeatures();
        return utils.data.TensorDataset(features, features.sum(1, keepdim: true).square());
    }

    // Ranks on threads share LibTorch's generator, so the weights do not come from it.
    private static TorchSharp.Modules.Sequential CreateModel(int outputs)
    {
        var model = nn.Sequential(nn.Linear(4, 7), nn.Tanh(), nn.Linear(7, outputs));
        using var noGradient = no_grad();
        foreach (Tensor weights in model.parameters())
        {
            weights.copy_(0.5 * (arange(weights.numel(), dtype: float32) * 1.3).cos().reshape(weights.shape));
        }

        return model;
    }

    private static float[] ReadWeights(nn.Module model) => [.. model.parameters().SelectMany(static weights => weights.data<float>())];
}
