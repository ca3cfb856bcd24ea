using System.Diagnostics;
using System.Security.Cryptography;
using Skein.Training;
using Skein.Training.Data;
using Skein.Training.Elastic;
using static TorchSharp.torch;

namespace Skein.TrainingWorker;

/// <summary>Trains with whoever is there, and tells in the end what the parameters have become.</summary>
internal static class ElasticRank
{
    private const int Epochs = 30;

    /// <summary>
    /// elastic STRATEGY DIRECTORY: takes its time until the directory has a file "go". The first who could write the result is
    /// lost instead.
    /// </summary>
    public static async Task RunAsync(string kind, string directory)
    {
        using InMemoryDataset data = Data();
        bool isUnderWay = false;
        await using var trainer = new ElasticTrainer<(Tensor Features, Tensor Labels)>(group => Create(kind, group, step =>
        {
            if (!isUnderWay && step.Epoch > 0) Console.WriteLine("under way");
            isUnderWay |= step.Epoch > 0;
            if (!File.Exists(Path.Combine(directory, "go"))) Thread.Sleep(200);
        }))
        {
            Redundancy = Redundancy.None,
        };
        await trainer.FitAsync(data, Epochs, _ =>
        {
            if (!trainer.Trainer!.Strategy.IsMain) return Task.CompletedTask;
            string lost = Path.Combine(directory, "lost");
            if (File.Exists(lost)) return File.WriteAllTextAsync(Path.Combine(directory, "result"), "");
            File.Create(lost).Dispose();
            Process.GetCurrentProcess().Kill();
            return Task.Delay(Timeout.Infinite);
        });
        byte[] parameters = [.. trainer.Trainer!.State().Where(static part => part.Kind == "model")
            .SelectMany(static part => part.Value.cpu().bytes.ToArray())];
        Console.WriteLine(
            $"parameters {Convert.ToHexString(SHA256.HashData(parameters))} at {trainer.Trainer.Position.TotalSteps}, " +
            $"{trainer.Report.MembersLost} losses");
    }

    public static Strategy StrategyOf(string kind, Collectives.ProcessGroup group) => kind switch
    {
        "ddp" => new DataParallel(group),
        "sharded" => new ShardedDataParallel(group),
        "pipeline" => new PipelineParallel(group),
        _ => throw new ArgumentException($"no strategy '{kind}'"),
    };

    private static InMemoryDataset Data()
    {
        random.manual_seed(3);
        return new InMemoryDataset(randn(60, 4), randint(0, 3, [60]));
    }

    private static Trainer Create(string kind, Collectives.ProcessGroup group, Action<StepInfo> completed)
    {
        random.manual_seed(1);
        nn.Module<Tensor, Tensor> model = nn.Sequential(nn.Linear(4, 8), nn.BatchNorm1d(8), nn.Tanh(), nn.Linear(8, 3));
        return new Trainer(model, static parameters => optim.Adam(parameters, 0.01), static (output, labels) =>
            nn.functional.cross_entropy(output, labels))
        {
            Strategy = StrategyOf(kind, group),
            BatchSize = 12,
            StepCompleted = completed,
        };
    }
}
