using System.CommandLine;
using System.Diagnostics;
using System.Globalization;
using System.Security.Cryptography;
using System.Text.Json;
using Skein.Collectives.Rendezvous;
using Skein.Core.Chaos;
using Skein.Federated;
using Skein.Hosting.Launching;
using Skein.Hosting.Observability;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Benchmarks.Diagnosing;

/// <summary>
/// Runs a program with each seeded fault and without, and compares what the diagnosis says with what was seeded, and the gain that it
/// predicts with what is gained.
/// </summary>
internal static class FaultSuite
{
    private const int RendezvousPort = 29_600;

    // The hosts are this machine's own.
    private static readonly JobSecret Secret = JobSecret.FromHex(Convert.ToHexString(SHA256.HashData("diagnose"u8)));

    private static readonly Option<string[]> Only = new("--only")
    {
        Description = "Some of the faults",
        AllowMultipleArgumentsPerToken = true,
    };

    private static readonly Option<int> Steps = new("--steps") { DefaultValueFactory = static _ => 300 };

    private static readonly Option<int> Rounds = new("--rounds")
    {
        DefaultValueFactory = static _ => 1,
        Description = "How often runs that a fault makes slower are made with it and without",
    };

    private static readonly Option<string?> Kept = new("--keep") { Description = "A folder for the runs, which else are deleted" };

    private static readonly Option<int?> Host = new("--host") { Hidden = true };
    private static readonly Option<string?> Directory = new("--directory") { Hidden = true };
    private static readonly Option<bool> IsOn = new("--on") { Hidden = true };

    public static Command Command()
    {
        var command = new Command("faults", "The 14 seeded faults: right cause and rank, and the predicted gain")
        {
            Only, Steps, Rounds, Kept, Host, Directory, IsOn,
        };
        command.SetAction(RunAsync);
        return command;
    }

    private static async Task<int> RunAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        int steps = parsed.GetValue(Steps);
        if (parsed.GetValue(Host) is { } host)
        {
            SeededFault link = SeededFault.All.Single(fault => fault.Name == parsed.GetValue(Only)![0]);
            await LaunchAsync(link, parsed.GetValue(IsOn), steps, parsed.GetValue(Directory)!, host, cancellationToken);
            return 0;
        }

        int wrong = 0;
        Console.WriteLine("| fault | found | rank | time without it: predicted, measured, ms a step | off by: median, worst |");
        Console.WriteLine("| --- | --- | --- | --- | --- |");
        string[] only = parsed.GetValue(Only)!;
        foreach (SeededFault fault in SeededFault.All.Where(fault => only.Length == 0 || only.Contains(fault.Name)))
        {
            var (predicted, measured) = (new List<double>(), new List<double>());
            int right = 0, rounds = fault.IsSlow ? parsed.GetValue(Rounds) : 1;
            for (int round = 0; round < rounds; round++)
            {
                (IReadOnlyList<Finding> findings, double slow) =
                    await MeasureAsync(fault, true, steps, parsed.GetValue(Kept), cancellationToken);
                bool isRight = findings is [var first, ..] && first.Cause == fault.Cause && first.Rank == fault.Rank;
                if (isRight) right++;
                foreach (Finding other in findings.Skip(isRight ? 1 : 0)) Report("with it", other);
                if (!fault.IsSlow) continue;
                (IReadOnlyList<Finding> others, double without) =
                    await MeasureAsync(fault, false, steps, parsed.GetValue(Kept), cancellationToken);
                foreach (Finding other in others) Report("without it", other);
                if (!isRight) continue;
                predicted.Add(slow * (1 - findings[0].ExpectedGain!.Value));
                measured.Add(without);
            }

            if (right < rounds) wrong++;
            Console.WriteLine(
                $"| {fault.What} | {fault.Cause}, {right} of {rounds} | {fault.Rank} | {Compare(predicted, measured)} |");

            void Report(string when, Finding finding) =>
                Console.Error.WriteLine($"{fault.Name}, {when}: {finding.Cause}, rank {finding.Rank}: {finding.Evidence}");
        }

        return wrong;
    }

    private static string Compare(List<double> predicted, List<double> measured)
    {
        if (predicted.Count == 0) return "|";
        double[] off = [.. predicted.Zip(measured, static (one, other) => (one / other) - 1)];
        return string.Create(
            CultureInfo.InvariantCulture,
            $"{Statistics.Median(predicted) * 1e3:0.00}, {Statistics.Median(measured) * 1e3:0.00} | "
            + $"{Statistics.Median(off):+0%;-0%;0%}, {off.MaxBy(Math.Abs):+0%;-0%;0%}");
    }

    private static async Task<(IReadOnlyList<Finding> Findings, double StepSeconds)> MeasureAsync(
        SeededFault fault, bool isOn, int steps, string? kept, CancellationToken cancellationToken)
    {
        string directory = kept is null
            ? System.IO.Directory.CreateTempSubdirectory("skein-diagnose-").FullName
            : System.IO.Directory.CreateDirectory(Path.Combine(kept, isOn ? fault.Name : $"{fault.Name}-without")).FullName;
        try
        {
            if (fault.Name == "poisoned") await PoisonAsync(directory, cancellationToken);
            // Of these each takes ten times as long.
            else if (fault.Name == "slow-link") await OverHostsAsync(fault, isOn, steps / 3, directory, cancellationToken);
            // It is stopped by the clock, and must not be over by then.
            else await LaunchAsync(fault, isOn, fault.Name == "stopped" ? 3 * steps : steps, directory, null, cancellationToken);
            string metrics = Path.Combine(directory, "rank-0.metrics.jsonl");
            double[] seconds = !File.Exists(metrics) ? [0] :
            [
                .. File.ReadLines(metrics).Skip(5).Select(static line => JsonElement.Parse(line))
                    .Where(static step => step.TryGetProperty("step_seconds", out _))
                    .Select(static step => step.GetProperty("step_seconds").GetDouble()),
            ];
            return (Diagnosis.Of(directory), seconds.DefaultIfEmpty().Average());
        }
        finally
        {
            if (kept is null) System.IO.Directory.Delete(directory, recursive: true);
            string inMemory = FaultyRank.InMemory(directory);
            if (System.IO.Directory.Exists(inMemory)) System.IO.Directory.Delete(inMemory, recursive: true);
        }
    }

    private static async Task LaunchAsync(
        SeededFault fault, bool isOn, int steps, string directory, int? host, CancellationToken cancellationToken)
    {
        var environment = new Dictionary<string, string>
        {
            ["SKEIN_TIMEOUT_SECONDS"] = "20",
            ["OMP_NUM_THREADS"] = isOn ? $"{fault.Threads}" : "1",
        };
        // Hosts that are one machine would share its memory.
        if (host is not null) environment["SKEIN_TRANSPORT"] = "tcp";
        using Process? redis = fault.Name == "dead-store" ? StartRedis(environment) : null;
        Task killing = redis is null ? Task.CompletedTask : KillAsync(redis, directory, cancellationToken);
        await Launcher.RunAsync(
            new LaunchOptions
            {
                Program = Environment.ProcessPath!,
                Arguments = [typeof(FaultSuite).Assembly.Location, "faulty-rank", fault.Name, $"{isOn}", $"{steps}"],
                ProcessesPerNode = host is null ? fault.Ranks : 1,
                Nodes = host is null ? 1 : fault.Ranks,
                NodeRank = host ?? 0,
                RendezvousHost = host is null ? null : SlowNetwork.AddressOf(0),
                RendezvousPort = host is null ? 0 : RendezvousPort,
                Secret = host is null ? null : Secret,
                RunDirectory = directory,
                Output = LaunchOutput.None,
                Faults = isOn && fault.Chaos is { } chaos ? FaultPlan.Parse(chaos, 0, fault.Ranks) : null,
                Environment = environment,
            },
            cancellationToken);
        await killing;
    }

    private static async Task OverHostsAsync(
        SeededFault fault, bool isOn, int steps, string directory, CancellationToken cancellationToken)
    {
        using var network = new SlowNetwork(fault.Ranks, isOn);
        Process[] hosts =
        [
            .. Enumerable.Range(0, fault.Ranks).Select(host => Process.Start("ip",
            [
                "netns", "exec", SlowNetwork.NameOf(host), Environment.ProcessPath!, typeof(FaultSuite).Assembly.Location,
                "diagnose", "faults", "--only", fault.Name, "--steps", $"{steps}", "--host", $"{host}", "--directory", directory,
                .. isOn ? ["--on"] : Array.Empty<string>(),
            ])),
        ];
        foreach (Process host in hosts) await host.WaitForExitAsync(cancellationToken);
    }

    private static Process StartRedis(Dictionary<string, string> environment)
    {
        const int port = 29_601;
        environment["SKEIN_REDIS_STORE"] = $"127.0.0.1:{port}";
        return Process.Start(new ProcessStartInfo("redis-server", ["--port", $"{port}", "--save", "", "--bind", "127.0.0.1"])
        {
            RedirectStandardOutput = true,
        })!;
    }

    private static async Task KillAsync(Process redis, string directory, CancellationToken cancellationToken)
    {
        string metrics = Path.Combine(directory, "rank-1.metrics.jsonl");
        while (!File.Exists(metrics) || new FileInfo(metrics).Length == 0) await Task.Delay(50, cancellationToken);
        redis.Kill();
    }

    /// <summary>Ten clients, of which the fourth has other units than the rest.</summary>
    private static async Task PoisonAsync(string directory, CancellationToken cancellationToken)
    {
        random.manual_seed(1);
        using Tensor features = randn(1000, 20), labels = features.narrow(1, 0, 5).argmax(1);
        features.narrow(0, 300, 100).mul_(30);
        using var data = new InMemoryDataset(features, labels);
        using var simulation = new FederatedSimulation(
            static () => nn.Linear(20, 5), static (output, labels) => nn.functional.cross_entropy(output, labels), data,
            [.. Enumerable.Range(0, 10).Select(static client => (IReadOnlyList<int>)[.. Enumerable.Range(client * 100, 100)])]);
        await using StreamWriter metrics = File.CreateText(Path.Combine(directory, "metrics.jsonl"));
        for (int i = 0; i < 20; i++)
        {
            FederatedRound round = await simulation.RunRoundAsync(cancellationToken);
            await metrics.WriteLineAsync(JsonSerializer.Serialize(new
            {
                round = round.Round,
                largest_update_client = round.LargestUpdate?.Client,
                largest_update_times_median = round.LargestUpdate?.TimesMedian,
            }));
        }
    }
}
