using System.CommandLine;
using System.Diagnostics;
using System.Globalization;
using Skein.Federated;
using Skein.Federated.Clients;
using Skein.Federated.Simulation;
using Skein.Training.Data;
using Skein.Workloads;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Benchmarks.Federated;

/// <summary>The samples a second of a simulation beside those of as many bare loops that make the same steps with LibTorch alone.</summary>
internal static class SimulationThroughput
{
    private static readonly Option<int> Workers = new("--workers") { DefaultValueFactory = static _ => Environment.ProcessorCount };
    private static readonly Option<int> Rounds = new("--rounds") { DefaultValueFactory = static _ => 5 };
    private static readonly Option<int> Clients = new("--clients") { DefaultValueFactory = static _ => 100, Description = "In a round" };
    private static readonly Option<int> Samples = new("--samples") { DefaultValueFactory = static _ => 120, Description = "Of a client" };
    private static readonly Option<string> Model = new("--model") { DefaultValueFactory = static _ => "cnn" };

    private static readonly Workload Images = Workload.Find("fashion-mnist")!;
    private static readonly LocalTraining Local = new(Epochs: 1, BatchSize: 16, LearningRate: 0.05);

    public static Command Command()
    {
        var command = new Command("throughput", "Simulated clients beside bare loops of the same steps")
        {
            Workers, Rounds, Clients, Samples, Model,
        };
        command.SetAction(Run);
        return command;
    }

    private static async Task Run(ParseResult parsed, CancellationToken cancellationToken)
    {
        int workers = parsed.GetValue(Workers), rounds = parsed.GetValue(Rounds);
        using WorkloadData data = await Images.LoadDataAsync(cancellationToken);
        var clients = new DrawnClients(data.Train.Count, parsed.GetValue(Clients), parsed.GetValue(Samples), seed: 1);
        using var simulation = new FederatedSimulation(NewModel, Images.Loss, data.Train, clients) { Local = Local, Workers = workers };
        // Threads that last: LibTorch does not always outlive those that come and go.
        nn.Module<Tensor, Tensor>[] models = [.. Enumerable.Range(0, workers).Select(_ => NewModel())];
        using var threads = new WorkerThreads([.. models.Select(static model => new ClientModel(model, Images.Loss))]);
        var simulated = new List<double>();
        var bare = new List<double>();
        // The first round of each compiles code. They take turns, so that a machine that slows down slows both.
        for (int round = 0; round <= rounds; round++)
        {
            long start = Stopwatch.GetTimestamp();
            FederatedRound done = await simulation.RunRoundAsync(cancellationToken);
            double seconds = Stopwatch.GetElapsedTime(start).TotalSeconds, alone = await LoopAsync(data.Train, clients);
            if (round == 0) continue;
            simulated.Add(done.Samples / seconds);
            bare.Add(done.Samples / alone);
        }

        double reached = Statistics.Median(simulated), possible = Statistics.Median(bare);
        Console.WriteLine("| workers | simulated, samples/s | bare loops, samples/s | share |");
        Console.WriteLine("| --- | --- | --- | --- |");
        Console.WriteLine(string.Create(
            CultureInfo.InvariantCulture, $"| {workers} | {reached:f0} | {possible:f0} | {reached / possible:f2} |"));

        nn.Module<Tensor, Tensor> NewModel() => Images.CreateModel(parsed.GetValue(Model)!, seed: 1);

        // Each thread makes the steps of its part of the clients, one after the other.
        async Task<double> LoopAsync(InMemoryDataset train, DrawnClients all)
        {
            long start = Stopwatch.GetTimestamp();
            await threads.RunAsync(
                workers, (_, index) => Train(models[index], train, all.Where((_, client) => client % workers == index)), cancellationToken);
            return Stopwatch.GetElapsedTime(start).TotalSeconds;
        }
    }

    private static void Train(nn.Module<Tensor, Tensor> model, InMemoryDataset data, IEnumerable<IReadOnlyList<int>> clients)
    {
        // TorchSharp's optimizers make a number for each step that may be freed while LibTorch reads it, when another thread collects
        // garbage.
        using Scalar rate = -Local.LearningRate;
        Parameter[] parameters = [.. model.parameters()];
        foreach (IReadOnlyList<int> client in clients)
        {
            foreach (long[] batch in client.Select(static sample => (long)sample).Chunk(Local.BatchSize))
            {
                using DisposeScope scope = NewDisposeScope();
                (Tensor features, Tensor labels) = data.Gather(batch, CPU);
                model.zero_grad();
                Images.Loss(model.call(features), labels).backward();
                using var noGradient = no_grad();
                foreach (Parameter parameter in parameters) parameter.add_(parameter.grad!, rate);
            }
        }
    }
}
