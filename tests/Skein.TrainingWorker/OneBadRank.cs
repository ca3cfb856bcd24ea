using Skein.Collectives;
using Skein.Jobs;
using Skein.Training;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.TrainingWorker;

/// <summary>Trains on equal samples until, in its third step, the last rank does something else.</summary>
internal static class OneBadRank
{
    private const int BatchSize = 12;
    private const int Steps = 6;

    /// <summary>fit STRATEGY NaN|throw.</summary>
    public static async Task RunAsync(ProcessGroup group, string kind, string trouble)
    {
        random.manual_seed(1);
        using var model = nn.Sequential(nn.Linear(4, 8), nn.Tanh(), nn.Linear(8, 8), nn.Linear(8, 3));
        using var data = new InMemoryDataset(randn(BatchSize * Steps, 4), randint(0, 3, [BatchSize * Steps]));
        using Strategy strategy = kind switch
        {
            "ddp" => new DataParallel(group),
            "sharded" => new ShardedDataParallel(group),
            "local" => new LocalSgd(group, new LocalSgdOptions { LocalSteps = 3 }),
            "gossip" => new Gossip(group),
            "pipeline" => new PipelineParallel(group),
            _ => throw new ArgumentException($"no strategy '{kind}'"),
        };
        int calls = 0;
        var guard = new DivergenceGuard(kind is "ddp" or "sharded" or "pipeline" ? group : null, group.Rank, 0.1);
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), new Objective(Loss).Watched(guard.Watch))
        {
            Strategy = strategy,
            BatchSize = BatchSize,
            StepCompleted = guard.Check,
        };
        await trainer.FitAsync(data);

        Tensor Loss(Tensor output, Tensor labels)
        {
            Tensor loss = nn.functional.cross_entropy(output, labels);
            if (group.Rank < group.WorldSize - 1 || ++calls != 3) return loss;
            return trouble switch
            {
                "NaN" => loss * float.NaN,
                "throw" => throw new InvalidOperationException("no room for\ta batch of this size\nand a second line"),
                _ => throw new ArgumentException($"no trouble '{trouble}'"),
            };
        }
    }
}
