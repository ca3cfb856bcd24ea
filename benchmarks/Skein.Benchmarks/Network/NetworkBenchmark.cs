using System.CommandLine;
using System.Globalization;
using Skein.Collectives.Simulation;

namespace Skein.Benchmarks.Network;

/// <summary>
/// What a network between hosts leaves of all-reduces and of data-parallel training. Hosts are network namespaces of this machine, with
/// lines whose rate and delay are given. Rounds alternate all configurations; ratios are taken within a round. Needs root.
/// </summary>
internal static class NetworkBenchmark
{
    public static readonly Line Fast = new("1gbit", 1e9 / 8, TimeSpan.FromMilliseconds(0.2));
    private static readonly Line Far = new("100mbit", 1e8 / 8, TimeSpan.FromMilliseconds(20));

    // Fewer where each takes long.
    private static readonly Repetition[] OverFast =
        [new(4 << 10, 200), new(64 << 10, 100), new(1 << 20, 30), new(16 << 20, 7), new(100 << 20, 3)];
    private static readonly Repetition[] OverFar =
        [new(4 << 10, 10), new(64 << 10, 10), new(1 << 20, 7), new(16 << 20, 3), new(100 << 20, 1)];

    private static readonly Argument<string?> Peers = new("peers")
    {
        Description = "The folder of allreduce_mpi.c and allreduce_gloo.py; without it Skein is measured alone",
        Arity = ArgumentArity.ZeroOrOne,
    };
    private static readonly Option<int> Hosts = new("--hosts") { DefaultValueFactory = static _ => 2 };
    private static readonly Option<int> Rounds = new("--rounds") { DefaultValueFactory = static _ => 3 };
    private static readonly Option<string> Lines = new("--line")
    {
        DefaultValueFactory = static _ => "both",
        Description = "fast (1 Gbit/s, 0.2 ms), far (100 Mbit/s, 20 ms) or both",
    };
    private static readonly Option<string> Only = new("--only")
    {
        DefaultValueFactory = static _ => "all",
        Description = "allreduce, training or all",
    };
    private static readonly Option<int> Largest = new("--largest-mib")
    {
        DefaultValueFactory = static _ => 100,
        Description = "The largest all-reduce",
    };
    private static readonly Option<int[]> Batches = new("--batch")
    {
        DefaultValueFactory = static _ => [64],
        Description = "Samples for each worker in training",
        AllowMultipleArgumentsPerToken = true,
    };
    private static readonly Option<string> Python = new("--python")
    {
        DefaultValueFactory = static _ => "/usr/bin/python3",
        Description = "A Python with torch",
    };

    public static Command Command()
    {
        var command = new Command("network", "All-reduces and training between hosts with slow lines, against Open MPI and gloo")
        {
            Peers, Hosts, Rounds, Lines, Only, Largest, Batches, Python,
        };
        command.SetAction(Run);
        return command;
    }

    private static async Task Run(ParseResult parsed, CancellationToken cancellationToken)
    {
        using var network = new HostNetwork(parsed.GetValue(Hosts));
        using PeerAllReduce? peers = parsed.GetValue(Peers) is { } folder
            ? new PeerAllReduce(network, folder, parsed.GetValue(Python)!)
            : null;
        string lines = parsed.GetValue(Lines)!, only = parsed.GetValue(Only)!;
        int rounds = parsed.GetValue(Rounds);
        foreach ((string name, Line line, Repetition[] repetitions) in new[] { ("fast", Fast, OverFast), ("far", Far, OverFar) })
        {
            if (lines != "both" && lines != name) continue;
            network.Use(line);
            Console.WriteLine($"\n{network.Hosts} hosts, {line}\n");
            Repetition[] chosen = [.. repetitions.Where(one => one.Bytes >> 20 <= parsed.GetValue(Largest))];
            if (only != "training") await AllReduceAsync(network, peers, line, chosen, rounds, cancellationToken);
            if (only == "allreduce") continue;
            foreach (int batch in parsed.GetValue(Batches)!) await HiddenTransfer.RunAsync(network, batch, rounds, cancellationToken);
        }
    }

    private static async Task AllReduceAsync(
        HostNetwork network, PeerAllReduce? peers, Line line, Repetition[] repetitions, int rounds, CancellationToken cancellationToken)
    {
        var stacks = new Dictionary<string, Func<Task<double[]>>>
        {
            ["Skein"] = () => network.RunAsync<Repetition[], double[]>("allreduce-worker", repetitions, cancellationToken),
        };
        if (peers is not null)
        {
            stacks["Open MPI"] = () => peers.OpenMpiAsync(repetitions, cancellationToken);
            stacks["gloo"] = () => peers.GlooAsync(repetitions, cancellationToken);
        }

        var seen = stacks.Keys.ToDictionary(static name => name, static _ => new List<double[]>());
        for (int round = 1; round <= rounds; round++)
        {
            foreach ((string name, Func<Task<double[]>> measure) in stacks)
            {
                Console.Error.WriteLine($"round {round}: {name}");
                seen[name].Add(await measure());
            }
        }

        Row("median ms", repetitions.Select(static one => one.Bytes >= 1 << 20 ? $"{one.Bytes >> 20} MiB" : $"{one.Bytes >> 10} KiB"));
        Row("---", repetitions.Select(static _ => "---"));
        foreach ((string name, List<double[]> all) in seen) Row(name, Medians(all, static (_, seconds) => seconds * 1e3, "f2"));
        foreach ((string name, List<double[]> all) in seen.Skip(1))
        {
            Row($"Skein over {name}: median, worst", repetitions.Select((_, size) =>
            {
                double[] ratios = [.. all.Zip(seen["Skein"], (theirs, ours) => theirs[size] / ours[size])];
                return string.Create(CultureInfo.InvariantCulture, $"{Statistics.Median(ratios):f2}, {ratios.Min():f2}");
            }));
        }

        // What each rank has to send of an all-reduce, over what the line takes in this time.
        double sent = 2.0 * (network.Hosts - 1) / network.Hosts / line.BytesPerSecond;
        foreach ((string name, List<double[]> all) in seen)
        {
            Row($"{name}, share of the line", Medians(all, (size, seconds) => repetitions[size].Bytes * sent / seconds, "f3"));
        }

        var cluster = new SimulatedCluster(network.Hosts, network.Hosts) { BytesPerSecond = line.BytesPerSecond, Latency = line.Delay };
        Row("simulated / Skein", Medians(seen["Skein"], (size, real) => cluster.AllReduce(repetitions[size].Bytes).Seconds / real, "f2"));

        IEnumerable<string> Medians(List<double[]> all, Func<int, double, double> value, string format) => repetitions.Select((_, size) =>
            Statistics.Median(all.Select(round => value(size, round[size]))).ToString(format, CultureInfo.InvariantCulture));
    }

    private static void Row(string name, IEnumerable<string> cells) => Console.WriteLine($"| {name} | {string.Join(" | ", cells)} |");
}
