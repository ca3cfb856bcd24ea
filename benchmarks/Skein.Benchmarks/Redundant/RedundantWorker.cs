using System.CommandLine;
using System.Diagnostics;
using System.Text.Json;
using Skein.Training;
using Skein.Training.Data;
using Skein.Training.Elastic;
using Skein.Training.Optimizers;
using static TorchSharp.torch;

namespace Skein.Benchmarks.Redundant;

/// <param name="Redundancy">none, or what <see cref="Redundancy.Parse"/> reads.</param>
/// <param name="Batch">Samples of each rank in a step.</param>
/// <param name="Steps">How many are measured.</param>
internal sealed record RedundantWork(string Redundancy, int Batch, int Steps);

/// <param name="Seconds">Of a step.</param>
/// <param name="SinceMirror">The steps between the last mirror and this one: 0 if that is made meanwhile; null without any.</param>
internal sealed record RedundantStep(double Seconds, long? SinceMirror);

/// <summary>One rank of a training with ZeRO 3 and Adam, of 17 million parameters.</summary>
internal static class RedundantWorker
{
    private const int Width = 2048;

    // Until the interval between mirrors has settled.
    private const int WarmUp = 8;

    private static readonly Argument<string> Result = new("result");
    private static readonly Argument<string> Work = new("work");

    public static Command Command()
    {
        var command = new Command("redundant-worker") { Result, Work };
        command.Hidden = true;
        command.SetAction(Run);
        return command;
    }

    private static async Task Run(ParseResult parsed, CancellationToken cancellationToken)
    {
        var work = JsonSerializer.Deserialize<RedundantWork>(parsed.GetValue(Work)!)!;
        set_num_threads(1);
        random.manual_seed(1);
        using var data = new InMemoryDataset(randn(8 * work.Batch, Width), randint(0, 10, [8 * work.Batch]));
        long start = 0;
        var result = new List<RedundantStep>();
        Trainer? trainer = null;
        bool isFirst = false;
        await using var training = new ElasticTrainer<(Tensor Features, Tensor Labels)>(group =>
        {
            isFirst = group.Rank == 0;
            random.manual_seed(1);
            nn.Module<Tensor, Tensor> model = nn.Sequential(
                nn.Linear(Width, Width), nn.ReLU(), nn.Linear(Width, Width), nn.ReLU(), nn.Linear(Width, Width), nn.ReLU(),
                nn.Linear(Width, Width), nn.ReLU(), nn.Linear(Width, 10));
            return trainer = new Trainer(model, static parameters => new DistributedAdam(parameters, 1e-4), static (output, labels) =>
                nn.functional.cross_entropy(output, labels))
            {
                Strategy = new ShardedDataParallel(group),
                BatchSize = work.Batch * group.WorldSize,
                MaxSteps = WarmUp + work.Steps,
                StepCompleted = info =>
                {
                    long? mirrored = (trainer!.Core.Membership as ElasticCallback)?.Mirror?.LastStep;
                    var step = new RedundantStep(Stopwatch.GetElapsedTime(start).TotalSeconds, info.Step - 1 - mirrored);
                    if (info.Step > WarmUp) result.Add(step);
                    start = Stopwatch.GetTimestamp();
                },
            };
        })
        {
            Redundancy = work.Redundancy == "none" ? Redundancy.None : Redundancy.Parse(work.Redundancy),
        };
        await training.FitAsync(data, int.MaxValue, cancellationToken: cancellationToken);
        if (isFirst) await File.WriteAllTextAsync(parsed.GetValue(Result)!, JsonSerializer.Serialize(result), cancellationToken);
    }
}
