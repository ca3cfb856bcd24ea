using Skein.Training;
using Skein.Training.Elastic;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.TrainingWorker;

/// <summary>A custom training loop on an <see cref="ElasticGroup"/>. It trains a classifier, and prints the accuracy.</summary>
internal static class ElasticGroupProgram
{
    public static async Task RunAsync()
    {
        random.manual_seed(1);
        using Tensor points = (rand(1024, 2) * 2) - 1;
        using Tensor labels = points.square().sum(1).lt(0.6).to(int64);
        random.manual_seed(1);
        using var model = nn.Sequential(nn.Linear(2, 32), nn.Tanh(), nn.Linear(32, 2));
        using var optimizer = optim.Adam(model.parameters(), 0.01);
        await using ElasticGroup ranks = await ElasticGroup.JoinAsync(static group => new DataParallel(group), model, optimizer);
        while (ranks.Steps < 320)
        {
            using DisposeScope scope = NewDisposeScope();
            int first = (int)(ranks.Steps % 16) * 64;
            Tensor local = ranks.Strategy.PartOf(arange(first, first + 64));
            optimizer.zero_grad();
            nn.functional.cross_entropy(model.call(points[local]), labels[local], reduction: nn.Reduction.Sum).backward();
            ranks.Step(weight: local.numel());
        }

        using (no_grad())
        using (NewDisposeScope())
        {
            double accuracy = model.call(points).argmax(1).eq(labels).to(float32).mean().ToDouble();
            if (ranks.Strategy.IsMain) Console.WriteLine($"{ranks.Strategy.WorldSize} ranks, accuracy {accuracy:0.000}");
        }
    }
}
