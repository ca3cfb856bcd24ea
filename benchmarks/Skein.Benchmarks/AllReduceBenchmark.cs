using System.CommandLine;
using System.Globalization;
using System.Text.Json;
// For each stack and round, the median microseconds by message size.
using Timings = System.Collections.Generic.Dictionary<
    string, System.Collections.Generic.List<System.Collections.Generic.Dictionary<long, double>>>;

namespace Skein.Benchmarks;

/// <summary>
/// All-reduce of Skein against other stacks, float32 sums between local processes. Rounds alternate all
/// configurations, so that noise falls on all alike; ratios are taken within a round, and their median is shown.
/// </summary>
/// <remarks>
/// The peers are the programs of a folder, which print CSV with the columns stack, procs, bytes, reps, median_us:
/// <c>allreduce_mpi.c</c> (compiled here with mpicc) and, if present, <c>allreduce_gloo.py</c>. Their rule is the same as
/// <c>skein bench</c>'s: a barrier, then every rank times its call, and the slowest rank's time counts. The peers' memory
/// allocator is told to keep freed memory, which makes them faster on large buffers.
/// </remarks>
internal static class AllReduceBenchmark
{
    private const string Gloo = "allreduce_gloo.py";

    private static readonly Option<int> Processes = new("--procs") { DefaultValueFactory = static _ => 2 };

    public static Command Command()
    {
        var command = new Command("allreduce", "All-reduce against Open MPI and gloo; a table of medians and ratios") { Processes };
        Comparison.AddOptions(command);
        command.SetAction(async (parsed, cancellationToken) =>
        {
            int ranks = parsed.GetValue(Processes);
            Print(await MeasureAsync(Comparison.Of(parsed), ranks, all: true, cancellationToken), ranks);
        });
        return command;
    }

    /// <summary>Prints the speed-up over Open MPI on two and four ranks as a Markdown table.</summary>
    public static async Task PrintAgainstOpenMpiAsync(Comparison comparison, CancellationToken cancellationToken)
    {
        foreach (int ranks in (int[])[2, 4])
        {
            Timings seen = await MeasureAsync(comparison, ranks, all: false, cancellationToken);
            if (ranks == 2) PrintHeader("Ranks | Transport", seen);
            Console.WriteLine($"| {ranks} | Shared memory | {Ratios(seen, "skein shm", "Open MPI shm")} |");
            Console.WriteLine($"| {ranks} | TCP | {Ratios(seen, "skein tcp", "Open MPI tcp")} |");
        }
    }

    private static async Task<Timings> MeasureAsync(Comparison comparison, int ranks, bool all, CancellationToken cancellationToken)
    {
        (string folder, string skein, string n) = (comparison.Peers, comparison.Skein, $"{ranks}");
        string mpi = Path.Combine(Path.GetTempPath(), $"skein-benchmark-{Environment.ProcessId}");
        await ChildProcess.OutputAsync("mpicc", ["-O3", Path.Combine(folder, "allreduce_mpi.c"), "-o", mpi], cancellationToken);
        string[] mpirun =
        [
            "--allow-run-as-root", "--oversubscribe", "--mca", "oob_tcp_if_include", "lo", "-x", "MALLOC_MMAP_MAX_", "-x",
            "MALLOC_TRIM_THRESHOLD_", "-np", n,
        ];
        string[] overTcp = ["--mca", "pml", "ob1", "--mca", "btl", "tcp,self", "--mca", "btl_tcp_if_include", "lo"];
        string[] bench = ["bench", "allreduce", "-n", n, "--json"];
        List<(string Name, Func<Task<Dictionary<long, double>>> Measure)> stacks =
        [
            ("skein shm", () => SkeinAsync(skein, bench, cancellationToken)),
            ("Open MPI shm", () => PeerAsync("mpirun", [.. mpirun, mpi, "mpi"], cancellationToken)),
            ("skein tcp", () => SkeinAsync(skein, [.. bench, "--transport", "tcp"], cancellationToken)),
            ("Open MPI tcp", () => PeerAsync("mpirun", [.. mpirun, .. overTcp, mpi, "mpi-tcp"], cancellationToken)),
        ];
        if (all) stacks.Add(("skein shm, shared buffers", () => SkeinAsync(skein, [.. bench, "--buffers", "shared"], cancellationToken)));
        if (all && comparison.Python != "" && Path.Combine(folder, Gloo) is var gloo && File.Exists(gloo))
        {
            stacks.Add(("gloo", () => PeerAsync(comparison.Python, [gloo, "--procs", n], cancellationToken)));
        }

        var seen = stacks.ToDictionary(stack => stack.Name, _ => new List<Dictionary<long, double>>());
        try
        {
            for (int round = 0; round < comparison.Rounds; round++)
            {
                foreach ((string name, Func<Task<Dictionary<long, double>>> measure) in stacks)
                {
                    Console.Error.WriteLine($"round {round + 1}: {name}");
                    seen[name].Add(await measure());
                }
            }
        }
        finally
        {
            File.Delete(mpi);
        }

        return seen;
    }

    private static void Print(Timings seen, int processes)
    {
        long[] sizes = SizesOf(seen);
        Console.WriteLine($"All-reduce of float32 between {processes} processes, median microseconds:");
        Console.WriteLine();
        PrintHeader("stack", seen);
        foreach ((string name, List<Dictionary<long, double>> rounds) in seen)
        {
            IEnumerable<string> medians = sizes.Select(size =>
                Statistics.Median(rounds.Select(round => round[size])).ToString("N1", CultureInfo.InvariantCulture));
            Console.WriteLine($"| {name} | {string.Join(" | ", medians)} |");
        }

        Console.WriteLine();
        Console.WriteLine("How many times as fast, median of the rounds' ratios (and the worst):");
        Console.WriteLine();
        PrintHeader("ratio", seen);
        (string Ours, string Theirs)[] pairs =
        [
            ("skein shm", "Open MPI shm"), ("skein shm, shared buffers", "Open MPI shm"), ("skein tcp", "Open MPI tcp"),
            ("skein tcp", "gloo"), ("skein shm", "gloo"),
        ];
        foreach ((string ours, string theirs) in pairs.Where(pair => seen.ContainsKey(pair.Theirs)))
        {
            Console.WriteLine($"| {ours} over {theirs} | {Ratios(seen, ours, theirs)} |");
        }
    }

    private static long[] SizesOf(Timings seen) => [.. seen.Values.First()[0].Keys.Order()];

    private static void PrintHeader(string first, Timings seen)
    {
        string header = $"| {first} | {string.Join(" | ", SizesOf(seen).Select(Size))} |";
        Console.WriteLine(header);
        Console.WriteLine($"|{string.Concat(Enumerable.Repeat(" --- |", header.Count('|') - 1))}");
    }

    private static string Ratios(Timings seen, string ours, string theirs) => string.Join(
        " | ",
        SizesOf(seen).Select(size => Statistics.MedianAndLowest([.. seen[ours].Zip(seen[theirs], (own, peer) => peer[size] / own[size])])));

    private static async Task<Dictionary<long, double>> SkeinAsync(string program, string[] arguments, CancellationToken cancellationToken)
    {
        string output = await ChildProcess.OutputAsync(program, arguments, cancellationToken);
        JsonElement report = JsonElement.Parse(output.Trim().Split('\n')[^1]);
        return report.GetProperty("results").EnumerateArray().ToDictionary(
            result => result.GetProperty("bytes").GetInt64(),
            result => result.GetProperty("correct").GetBoolean()
                ? result.GetProperty("median_seconds").GetDouble() * 1e6
                : throw new InvalidOperationException($"skein {string.Join(' ', arguments)} gave a wrong result"));
    }

    private static async Task<Dictionary<long, double>> PeerAsync(string program, string[] arguments, CancellationToken cancellationToken)
    {
        string output = await ChildProcess.OutputAsync(program, arguments, cancellationToken);
        string[][] rows =
        [
            .. output.Split('\n').Select(line => line.Split(',')).Where(row => row.Length > 5 && long.TryParse(row[2], out _)),
        ];
        return rows.ToDictionary(
            row => long.Parse(row[2], CultureInfo.InvariantCulture), row => double.Parse(row[4], CultureInfo.InvariantCulture));
    }

    private static string Size(long bytes) => bytes >= 1 << 20 ? $"{bytes >> 20} MiB" : $"{bytes >> 10} KiB";
}
