using System.CommandLine;
using System.Text.Json;
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Data;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Benchmarks;

/// <summary>
/// The cost of a <see cref="DistributedLoop"/>'s negotiations on a link with a long delay. Two ranks run whole epochs, in turn with a peer
/// that does not negotiate: a <see cref="Trainer"/> under data parallelism, and a direct call of <see cref="LocalSgd"/>.
/// </summary>
internal static class SlowLoopBenchmark
{
    private const string WorkerName = "slow-loop-worker";
    private const int BatchSize = 64, Inputs = 256, Width = 512;

    private static readonly Option<int> Rounds = new("--rounds") { DefaultValueFactory = static _ => 3 };
    private static readonly Option<string> Latency = new("--latency") { DefaultValueFactory = static _ => "50ms" };

    public static Command Command()
    {
        var command = new Command("slow-loop", "DistributedLoop on a slow link, against Trainer and LocalSgd") { Rounds, Latency };
        command.SetAction(RunAsync);
        return command;
    }

    public static Command WorkerCommand() => MeasuredRanks.CreateWorker<Work>(WorkerName, MeasureAsync);

    private static async Task RunAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        KeyValuePair<string, string> link = new("SKEIN_EMULATE_LATENCY", parsed.GetRequiredValue(Latency));
        // Under local SGD, an epoch has as many steps as one of Fashion-MNIST in batches of 128.
        foreach (Work work in (Work[])[new(IsLocal: true, 469, parsed.GetValue(Rounds)), new(IsLocal: false, 100, parsed.GetValue(Rounds))])
        {
            Round[] rounds = await MeasuredRanks.RunAsync<Work, Round[]>(WorkerName, work, 2, cancellationToken, link);
            List<double> ratios = [.. rounds.Select(static round => round.Loop / round.Peer)];
            double milliseconds = Statistics.Median(rounds.Select(static round => round.Loop).ToList()) * 1000 / work.Steps;
            Console.WriteLine(
                $"{(work.IsLocal ? "local SGD" : "data parallel")}, {work.Steps} steps an epoch: {milliseconds:f1} ms; over "
                + $"{(work.IsLocal ? "LocalSgd" : "Trainer")} {Statistics.Median(ratios):f3} (worst {ratios.Max():f3})");
        }
    }

    private static async Task MeasureAsync(Work work, string output, CancellationToken cancellationToken)
    {
        random.manual_seed(1);
        int samples = work.Steps * BatchSize;
        using Tensor features = randn(samples, Inputs), labels = randn(samples, 1);
        using var loader = utils.data.DataLoader(utils.data.TensorDataset(features, labels), BatchSize);
        using Sequential ofLoop = CreateModel(), ofPeer = CreateModel();
        using AdamW loopOptimizer = optim.AdamW(ofLoop.parameters()), peerOptimizer = optim.AdamW(ofPeer.parameters());
        await using ProcessGroup group = await ProcessGroup.InitializeAsync(cancellationToken: cancellationToken);
        using Strategy strategy = CreateStrategy(group);
        var trainer = new Trainer<IList<Tensor>>(ofPeer, _ => peerOptimizer, batch => Loss(ofPeer, batch))
        {
            Strategy = strategy,
            StepsAhead = 2,
        };
        if (work.IsLocal) strategy.Attach(ofPeer, peerOptimizer);
        using var loop = new DistributedLoop(ofLoop, loopOptimizer, options: new() { Strategy = CreateStrategy });
        List<Round> rounds = [];
        // The first round compiles the code and opens the connections.
        for (int round = -1; round < work.Rounds; round++)
        {
            double looped = MeasuredRanks.SlowestOf(group, RunLoop);
            double peer = work.IsLocal
                ? MeasuredRanks.SlowestOf(group, CallStrategy)
                : (await trainer.FitAsync(Dataset.Of(loader), 1, cancellationToken)).WallTime.TotalSeconds;
            if (round >= 0) rounds.Add(new Round(looped, peer));
        }

        if (loop.IsMain) await File.WriteAllTextAsync(output, JsonSerializer.Serialize(rounds), cancellationToken);

        Strategy CreateStrategy(ProcessGroup ranks) => work.IsLocal ? new LocalSgd(ranks) : new DataParallel(ranks);

        void RunLoop()
        {
            foreach (IList<Tensor> batch in loop.Batches(loader))
            {
                using var scope = NewDisposeScope();
                loop.Step(Loss(ofLoop, batch));
            }
        }

        void CallStrategy()
        {
            for (int start = 0; start < samples; start += BatchSize)
            {
                using var scope = NewDisposeScope();
                peerOptimizer.zero_grad();
                Loss(ofPeer, [Slice(features, start), Slice(labels, start)]).backward();
                strategy.Step(peerOptimizer);
            }
        }

        Tensor Slice(Tensor rows, int start) => strategy.PartOf(rows.narrow(0, start, BatchSize));
    }

    private static Sequential CreateModel() =>
        nn.Sequential(nn.Linear(Inputs, Width), nn.ReLU(), nn.Linear(Width, Width), nn.ReLU(), nn.Linear(Width, 1));

    private static Tensor Loss(Sequential model, IList<Tensor> batch) => nn.functional.mse_loss(model.call(batch[0]), batch[1]);

    private sealed record Work(bool IsLocal, int Steps, int Rounds);

    /// <summary>The seconds of one epoch.</summary>
    private sealed record Round(double Loop, double Peer);
}
