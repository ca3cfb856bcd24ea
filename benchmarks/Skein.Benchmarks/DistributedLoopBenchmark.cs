using System.CommandLine;
using System.Diagnostics;
using System.Text.Json;
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Data;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Benchmarks;

/// <summary>
/// The time of a <see cref="DistributedLoop"/>'s steps, by <c>Step</c> and by the program's own optimizer, in turn with a
/// <see cref="Trainer"/>'s and a plain loop's.
/// </summary>
internal static class DistributedLoopBenchmark
{
    private const string WorkerName = "distributed-loop-worker";
    private const int BatchSize = 64;
    private const int Inputs = 256;

    private static readonly Option<int> Rounds = new("--rounds") { DefaultValueFactory = static _ => 15 };

    public static Command Command()
    {
        var command = new Command("distributed-loop", "A step of DistributedLoop, against Trainer and a loop without Skein") { Rounds };
        command.SetAction(RunAsync);
        return command;
    }

    public static Command WorkerCommand() => MeasuredRanks.CreateWorker<Work>(WorkerName, MeasureAsync);

    private static async Task RunAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        foreach ((int width, int steps) in ((int, int)[])[(64, 100), (1024, 20)])
        {
            foreach (int ranks in (int[])[1, 2])
            {
                var work = new Work(width, steps, parsed.GetValue(Rounds));
                Round[] rounds = await MeasuredRanks.RunAsync<Work, Round[]>(WorkerName, work, ranks, cancellationToken);
                double milliseconds = Statistics.Median(rounds.Select(static round => round.Loop).ToList()) * 1000 / steps;
                string ofPlain = ranks == 1 ? $"; over the plain loop {Compare(rounds, static round => round.Plain)}" : "";
                Console.WriteLine(
                    $"width {width}, {ranks} ranks: {milliseconds:f2} ms; over Trainer {Compare(rounds, static r => r.Trainer)}{ofPlain}");
                double own = Statistics.Median(rounds.Select(static round => round.Own).ToList()) * 1000 / steps;
                double overPlain = Statistics.Median(rounds.Select(static round => round.Own / round.Plain).ToList());
                string ownOfPlain = ranks == 1 ? $"; over the plain loop {overPlain:f3}" : "";
                Console.WriteLine($"  with its own backward and step: {own:f2} ms{ownOfPlain}");
            }
        }
    }

    private static string Compare(Round[] rounds, Func<Round, double> peer)
    {
        List<double> ratios = [.. rounds.Select(round => round.Loop / peer(round))];
        return $"{Statistics.Median(ratios):f3} (worst {ratios.Max():f3})";
    }

    private static async Task MeasureAsync(Work work, string output, CancellationToken cancellationToken)
    {
        random.manual_seed(1);
        int samples = work.Steps * BatchSize;
        using var loader = utils.data.DataLoader(utils.data.TensorDataset(randn(samples, Inputs), randn(samples, 1)), BatchSize, true);
        using Sequential ofLoop = CreateModel(work), ofTrainer = CreateModel(work), plain = CreateModel(work);
        using var plainOptimizer = optim.AdamW(plain.parameters());
        using var loopOptimizer = optim.AdamW(ofLoop.parameters());
        await using ProcessGroup group = await ProcessGroup.InitializeAsync(cancellationToken: cancellationToken);
        using var strategy = new DataParallel(group);
        var trainer = new Trainer<IList<Tensor>>(ofTrainer, static all => optim.AdamW(all), batch => Loss(ofTrainer, batch))
        {
            Strategy = strategy,
            StepsAhead = 2,
        };
        using var loop = new DistributedLoop(ofLoop, loopOptimizer);
        List<Round> rounds = [];
        // The first rounds compile the code and get the memory.
        for (int round = -3; round < work.Rounds; round++)
        {
            double looped = MeasuredRanks.SlowestOf(group, RunLoop);
            double own = MeasuredRanks.SlowestOf(group, () => RunPlain(ofLoop, loopOptimizer, loop.Batches(loader)));
            TimeSpan trained = (await trainer.FitAsync(Dataset.Of(loader), 1, cancellationToken)).WallTime;
            long start = Stopwatch.GetTimestamp();
            if (group.WorldSize == 1) RunPlain(plain, plainOptimizer, loader);
            if (round >= 0) rounds.Add(new Round(looped, own, trained.TotalSeconds, Stopwatch.GetElapsedTime(start).TotalSeconds));
        }

        if (loop.IsMain) await File.WriteAllTextAsync(output, JsonSerializer.Serialize(rounds), cancellationToken);

        void RunLoop()
        {
            foreach (IList<Tensor> batch in loop.Batches(loader))
            {
                using var scope = NewDisposeScope();
                loop.Step(Loss(ofLoop, batch));
            }
        }
    }

    private static void RunPlain(Sequential model, optim.Optimizer optimizer, IEnumerable<IList<Tensor>> batches)
    {
        foreach (IList<Tensor> batch in batches)
        {
            using var scope = NewDisposeScope();
            optimizer.zero_grad();
            Loss(model, batch).backward();
            optimizer.step();
        }
    }

    private static Sequential CreateModel(Work work) =>
        nn.Sequential(nn.Linear(Inputs, work.Width), nn.ReLU(), nn.Linear(work.Width, work.Width), nn.ReLU(), nn.Linear(work.Width, 1));

    private static Tensor Loss(Sequential model, IList<Tensor> batch) => nn.functional.mse_loss(model.call(batch[0]), batch[1]);

    private sealed record Work(int Width, int Steps, int Rounds);

    /// <summary>The seconds of one epoch.</summary>
    private sealed record Round(double Loop, double Own, double Trainer, double Plain);
}
