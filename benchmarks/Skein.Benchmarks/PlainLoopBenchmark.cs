using System.CommandLine;
using System.Diagnostics;
using Skein.Training;
using Skein.Training.Data;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Benchmarks;

/// <summary>Tokens a second of a language model under a <see cref="Trainer"/>, in turn with a loop of TorchSharp alone.</summary>
internal static class PlainLoopBenchmark
{
    private const int Batch = 4;
    private const int Context = 256;
    private const int Steps = 4;

    private static readonly Option<int> Rounds = new("--rounds") { DefaultValueFactory = static _ => 7 };

    public static Command Command()
    {
        var command = new Command("plain-loop", "Training gpt-small in one process, against a loop without Skein") { Rounds };
        command.SetAction(RunAsync);
        return command;
    }

    private static async Task RunAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        Workload workload = Workload.Find("language-model")!;
        using nn.Module<Tensor, Tensor> model = workload.CreateModel("gpt-small", 1);
        using var optimizer = optim.AdamW(model.parameters(), 1e-4);
        using var data = new InMemoryDataset(randint(0, 256, [Steps * Batch, Context]), randint(0, 256, [Steps * Batch, Context]));
        var trainer = new Trainer(model, _ => optimizer, workload.Objective) { BatchSize = Batch };
        var ratios = new List<double>();
        // The first gets the memory.
        for (int round = 0; round <= parsed.GetValue(Rounds); round++)
        {
            // On a thread of its own, as a fit is: OpenMP's threads belong to the one that has started them.
            double plain = await Task.Factory.StartNew(Loop, cancellationToken, TaskCreationOptions.LongRunning, TaskScheduler.Default);
            double trained = Context * (await trainer.FitAsync(data, 1, cancellationToken)).SamplesPerSecond;
            if (round == 0) continue;
            ratios.Add(trained / plain);
            Console.WriteLine($"round {round}: {trained:f0} tokens/s, the plain loop {plain:f0}");
        }

        Console.WriteLine($"of the plain loop: median {Statistics.Median(ratios):f3}, worst {ratios.Min():f3}");

        double Loop()
        {
            long start = Stopwatch.GetTimestamp();
            for (int first = 0; first < data.Count; first += Batch)
            {
                using var scope = NewDisposeScope();
                optimizer.zero_grad();
                workload.Loss(model.call(data.Features.narrow(0, first, Batch)), data.Labels.narrow(0, first, Batch)).backward();
                optimizer.step();
            }

            return Context * data.Count / Stopwatch.GetElapsedTime(start).TotalSeconds;
        }
    }
}
