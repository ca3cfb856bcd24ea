using System.Diagnostics;
using System.Security.Cryptography;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Elastic;
using static TorchSharp.torch;

namespace Skein.TrainingWorker;

/// <summary>
/// An elastic training that has much to remember besides its parameters: dropout, running statistics, a schedule, its patience and its best
/// model. Each rank needs a process, since a process has one random generator.
/// </summary>
internal static class RememberingRank
{
    /// <summary>
    /// remember STRATEGY CHECKPOINTS: tells how the fit has ended, after each evaluation's value. With ddp, which has neither mirrors nor
    /// checkpoints here, rank 1 is lost once more while the ranks recover from the first loss.
    /// </summary>
    public static async Task RunAsync(string kind, string checkpoints)
    {
        random.manual_seed(3);
        using InMemoryDataset data = new(randn(60, 4), randint(0, 3, [60])), others = new(randn(24, 4), randint(0, 3, [24]));
        nn.Module<Tensor, Tensor> model = null!;
        bool divides = kind != "ddp";
        // Without a mirror a new process has no random numbers and no running statistics to go on with.
        double dropout = divides ? 0.2 : 0;
        Tensor counted = null!;
        await using var training = new ElasticTrainer<(Tensor Features, Tensor Labels)>(group =>
        {
            random.manual_seed(1);
            model = nn.Sequential(
                nn.Linear(4, 32), nn.Dropout(dropout), divides ? nn.BatchNorm1d(32) : nn.Identity(), nn.Linear(32, 8), nn.Tanh(),
                nn.Linear(8, 24), nn.Dropout(dropout), nn.Linear(24, 3));
            Strategy strategy = ElasticRank.StrategyOf(kind, group);
            RankGenerator.Seed(strategy, 2);
            counted = tensor(0L);
            var trainer = new Trainer(model, CreateOptimizer, static (output, labels) => nn.functional.cross_entropy(output, labels))
            {
                Strategy = strategy,
                BatchSize = 12,
                StepCompleted = _ => counted.add_(1),
                EpochScheduler = static optimizer => optim.lr_scheduler.ReduceLROnPlateau(optimizer, factor: 0.5, patience: 2),
                Validation = new(others) { Patience = 8, KeepBest = true },
                Checkpoints = divides ? new CheckpointOptions(checkpoints) { EverySteps = 7, Resume = true, IsSynchronous = true } : null,
            };
            trainer.ExtraState.Register("counted", counted);
            return trainer;

            // The others have their new optimizers then, and not yet what they had learned.
            optim.Optimizer CreateOptimizer(IEnumerable<TorchSharp.Modules.Parameter> parameters)
            {
                if (!divides && group is { Generation: 1, Rank: 1 }) Process.GetCurrentProcess().Kill();
                return optim.Adam(parameters, 0.01);
            }
        })
        {
            Redundancy = divides ? Redundancy.Parse("1") : null,
        };
        TrainingReport report = await training.FitAsync(data, epochs: 50);
        if (counted.item<long>() != report.Steps) throw new InvalidDataException($"the extra state counts {counted.item<long>()} steps");
        byte[] state = [.. training.Trainer!.Strategy.FullState(model).SelectMany(static entry => entry.Value.bytes.ToArray())];
        if (!training.Trainer.Strategy.IsMain) return;
        foreach (EvaluationInfo evaluation in report.Evaluations) Console.WriteLine($"{evaluation.Step}: {evaluation.Value}");
        // Beginning anew would end with the same values.
        if (!divides) Console.WriteLine($"{training.Report.StepsLost} steps were made again");
        Console.WriteLine($"{report.End} after {report.Steps} steps, with {Convert.ToHexString(SHA256.HashData(state))}");
    }
}
