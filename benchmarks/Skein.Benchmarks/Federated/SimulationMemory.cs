using System.CommandLine;
using System.Diagnostics;
using System.Globalization;
using Skein.Federated;
using Skein.Federated.Simulation;
using Skein.Workloads;

namespace Skein.Benchmarks.Federated;

/// <summary>The most memory that a process takes in which few and many clients are simulated, of whom as many train in a round.</summary>
internal static class SimulationMemory
{
    private static readonly Option<int[]> Clients = new("--clients")
    {
        DefaultValueFactory = static _ => [1_000, 10_000, 1_000_000],
        AllowMultipleArgumentsPerToken = true,
    };
    private static readonly Option<int> PerRound = new("--per-round") { DefaultValueFactory = static _ => 100 };
    private static readonly Option<int> Rounds = new("--rounds") { DefaultValueFactory = static _ => 10 };
    private static readonly Option<bool> Here = new("--here") { Description = "Simulate in this process, and print its bytes only" };

    public static Command Command()
    {
        var command = new Command("memory", "Peak memory for few and many simulated clients, each number in a process of its own")
        {
            Clients, PerRound, Rounds, Here,
        };
        command.SetAction(Run);
        return command;
    }

    private static async Task Run(ParseResult parsed, CancellationToken cancellationToken)
    {
        int perRound = parsed.GetValue(PerRound), rounds = parsed.GetValue(Rounds);
        if (parsed.GetValue(Here))
        {
            Console.WriteLine(await MeasureAsync(parsed.GetValue(Clients)![0], perRound, rounds, cancellationToken));
            return;
        }

        Console.WriteLine($"| clients, of whom {perRound} train in a round | peak memory, MB |");
        Console.WriteLine("| --- | --- |");
        foreach (int clients in parsed.GetValue(Clients)!)
        {
            string[] one =
                ["federated", "memory", "--here", "--clients", $"{clients}", "--per-round", $"{perRound}", "--rounds", $"{rounds}"];
            using Process process = ChildProcess.StartSelf(one, redirect: true);
            string output = await process.StandardOutput.ReadToEndAsync(cancellationToken);
            await process.WaitForExitAsync(cancellationToken);
            double bytes = double.Parse(output, CultureInfo.InvariantCulture);
            Console.WriteLine(string.Create(CultureInfo.InvariantCulture, $"| {clients:N0} | {bytes / 1e6:f0} |"));
        }
    }

    private static async Task<long> MeasureAsync(int clients, int perRound, int rounds, CancellationToken cancellationToken)
    {
        Workload images = Workload.Find("fashion-mnist")!;
        using WorkloadData data = await images.LoadDataAsync(cancellationToken);
        using var simulation = new FederatedSimulation(
            () => images.CreateModel("cnn", seed: 1), images.Loss, data.Train,
            new DrawnClients(data.Train.Count, clients, samples: 60, seed: 1))
        {
            Fraction = (double)perRound / clients,
        };
        for (int round = 0; round < rounds; round++) await simulation.RunRoundAsync(cancellationToken);
        using Process self = Process.GetCurrentProcess();
        return self.PeakWorkingSet64;
    }
}
