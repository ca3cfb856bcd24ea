using System.Diagnostics;
using Skein.Collectives;
using Skein.Training;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.TrainingWorker;

/// <summary>A <see cref="DistributedLoop"/> with two models, which prints its backend with each step's loss.</summary>
internal static class GanProgram
{
    /// <param name="device">The models' device.</param>
    /// <param name="zero">The ZeRO stage; 0 for data parallel.</param>
    public static void Run(Device device, int zero)
    {
        random.manual_seed(1);
        Tensor data = randn(40, 4).to(device);
        using var generator = nn.Sequential(nn.Linear(4, 8), nn.Tanh(), nn.Linear(8, 4)).to(device);
        using var critic = nn.Sequential(nn.Linear(4, 8), nn.Tanh(), nn.Linear(8, 1)).to(device);
        using var ofGenerator = optim.SGD(generator.parameters(), 0.1);
        using var ofCritic = optim.SGD(critic.parameters(), 0.1);
        ProcessGroup? current = null;
        using var loop = new DistributedLoop(generator, ofGenerator, options: new() { Strategy = CreateStrategy });
        loop.Add(critic, ofCritic);
        bool dies = Environment.GetEnvironmentVariable("SKEIN_ELASTIC") is not null && current is { Rank: 1, Generation: 0 };
        foreach (int step in loop.Steps(6))
        {
            using var scope = NewDisposeScope();
            Tensor real = loop.Batch(() => data[step..(step + 12)], dimension: 0), fake = generator.call(real * 0.5);
            loop.Step(critic.call(fake.detach()).softplus().mean() + (-critic.call(real)).softplus().mean(), optimizer: ofCritic);
            if (dies && step == 3) Process.GetCurrentProcess().Kill();
            float loss = loop.Step((-critic.call(fake)).softplus().mean(), optimizer: ofGenerator);
            if (loop.IsMain) Console.WriteLine($"{current!.Backend} loss {loss}");
        }

        Strategy CreateStrategy(ProcessGroup group)
        {
            current = group;
            return zero == 0 ? new DataParallel(group) : new ShardedDataParallel(group, new() { Stage = (ZeroStage)zero });
        }
    }
}
