using System.CommandLine;
using System.Diagnostics;
using System.Text.Json;
using Skein.Benchmarks.Network;
using Skein.Benchmarks.Streaming;

namespace Skein.Benchmarks.Trees;

/// <summary>
/// <c>--model trees</c> from a Parquet file to a saved model, with 100 trees and no early stopping. Each run starts with an empty data
/// cache. Both stacks train on four fifths of the rows and score the rest.
/// </summary>
internal sealed class TreeBenchmark(ParseResult parsed, TableBench bench, CancellationToken cancellationToken)
{
    private const int Columns = 28, WideColumns = 500;

    private static readonly Option<int> Rows = new("--rows") { DefaultValueFactory = static _ => 1_000_000, Description = "Table size" };
    private static readonly Option<int> Rounds = new("--rounds") { DefaultValueFactory = static _ => 3 };
    private static readonly Option<int> Limit = new("--limit-mib") { DefaultValueFactory = static _ => 1024, Description = "Memory limit" };
    private static readonly Option<string> Python = new("--python")
    {
        DefaultValueFactory = static _ => "python3",
        Description = "A Python with lightgbm, pandas and pyarrow",
    };

    private string Skein => Path.Exists(parsed.GetValue(TrainRun.Skein)) ? Path.GetFullPath(parsed.GetValue(TrainRun.Skein)!) : "skein";

    private string Model => bench.PathOf("run/model/trees.txt");

    private string[] Peer => [parsed.GetValue(Python)!, Path.GetFullPath("benchmarks/peers/trees_lightgbm.py")];

    public static Command Create() => new("trees", "Gradient-boosted trees against LightGBM's Python package")
    {
        Mode("speed", "Against pandas with lightgbm on all cores, and two workers against one", static one => one.SpeedAsync()),
        Mode("scale", "A tenth of the rows against all of them", static one => one.ScaleAsync()),
        Mode("link", "Time per tree on two hosts at 1 Gbit/s, beside LightGBM's sockets; needs root", static one => one.LinkAsync()),
        Mode("limit", "A table whose float32 size is twice a memory limit; needs root and cgroup v1", static one => one.LimitAsync()),
    };

    private static Command Mode(string name, string description, Func<TreeBenchmark, Task> run)
    {
        var command = new Command(name, description) { TrainRun.Skein, Python, name == "limit" ? Limit : Rows };
        if (name != "limit") command.Add(Rounds);
        command.SetAction(async (parsed, cancellationToken) =>
        {
            using var bench = new TableBench(parsed.GetValue(TrainRun.Skein)!);
            await run(new(parsed, bench, cancellationToken));
        });
        return command;
    }

    private async Task SpeedAsync()
    {
        int cores = Environment.ProcessorCount;
        await WriteAsync(parsed.GetValue(Rows), Columns);
        await RepeatAsync(
            "Skein, s | pandas with lightgbm, s | ratio | one worker of one thread, s | two, s | speed-up | speed-up of the trees alone "
            + "| Skein's accuracy | lightgbm's",
            async () =>
            {
                Timed ours = await TrainAsync(cores), theirs = await RunAsync([.. Peer, "train", bench.Data, Model, $"{cores}"]);
                Timed one = await TrainAsync(1), two = await TrainAsync(1, "--workers", "2");
                return
                [
                    ours.Seconds, theirs.Seconds, ours.Seconds / theirs.Seconds, one.Seconds, two.Seconds, one.Seconds / two.Seconds,
                    one["wall_seconds"] / two["wall_seconds"], ours["test_accuracy"], theirs["accuracy"],
                ];
            });
    }

    private Task ScaleAsync() => RepeatAsync("A tenth of the rows, s | all rows, s | ratio", async () =>
    {
        List<double> seconds = [];
        foreach (int rows in (int[])[parsed.GetValue(Rows) / 10, parsed.GetValue(Rows)])
        {
            await WriteAsync(rows, Columns);
            seconds.Add((await TrainAsync(Environment.ProcessorCount)).Seconds);
        }

        return [.. seconds, seconds[1] / seconds[0]];
    });

    private async Task LinkAsync()
    {
        await WriteAsync(parsed.GetValue(Rows), Columns);
        using var network = new HostNetwork(2);
        network.Use(NetworkBenchmark.Fast);
        string hosts = $"{HostNetwork.AddressOf(0)}:12400,{HostNetwork.AddressOf(1)}:12401";
        string secret = $"{Guid.NewGuid():N}{Guid.NewGuid():N}";
        await RepeatAsync("Skein, ms per tree | LightGBM's sockets, ms per tree", async () =>
        {
            Timed ours = await OnBothAsync(rank =>
            [
                "env", $"RANK={rank}", "WORLD_SIZE=2", "LOCAL_RANK=0", "LOCAL_WORLD_SIZE=1", $"MASTER_ADDR={HostNetwork.AddressOf(0)}",
                "MASTER_PORT=29500", $"SKEIN_JOB_SECRET={secret}", .. Train(threads: 1),
            ]);
            Timed theirs = await OnBothAsync(rank => [.. Peer, "train", bench.Data, Model, "1", $"{rank}", hosts]);
            return [1e3 * ours["wall_seconds"] / ours["steps"], 1e3 * theirs["tree_seconds"]];
        });

        async Task<Timed> OnBothAsync(Func<int, string[]> command) =>
            (await Task.WhenAll(Enumerable.Range(0, 2).Select(rank => RunAsync(["nsenter", .. network.On(rank, command(rank))]))))[0];
    }

    private async Task LimitAsync()
    {
        using var group = new MemoryLimit(parsed.GetValue(Limit));
        long rows = 2 * group.Bytes / (WideColumns * sizeof(float));
        await WriteAsync(rows, WideColumns);
        const string Join = """echo $$ >"$0/cgroup.procs" && exec "$@" """;
        Timed run = await RunAsync(["sh", "-c", Join, group.Folder, .. Train(1), "--max-steps", "5"]);
        Console.WriteLine(
            $"{rows} rows of {WideColumns} columns under {group.Bytes >> 20} MiB: {run["steps"]} trees in {run.Seconds:F0} s, "
            + $"peak resident memory {run["peak_rss_bytes"] / (1 << 20):F0} MiB, {group.Kills}");
    }

    private async Task RepeatAsync(string header, Func<Task<double[]>> measure)
    {
        List<double[]> rounds = [];
        for (int round = 0; round < parsed.GetValue(Rounds); round++) rounds.Add(await measure());
        Console.WriteLine($"Medians of {rounds.Count} round(s), {parsed.GetValue(Rows)} rows\n\n| {header} |");
        Console.WriteLine($"|{string.Concat(rounds[0].Select(static _ => " --- |"))}");
        Console.WriteLine($"|{string.Concat(rounds[0].Select((_, at) => $" {Statistics.Median(rounds.Select(one => one[at])):F3} |"))}");
    }

    private Task<Timed> WriteAsync(long rows, int columns) => RunAsync([.. Peer, "write", bench.Data, $"{rows}", $"{columns}"]);

    private Task<Timed> TrainAsync(int threads, params string[] options) => RunAsync([.. Train(threads), .. options]);

    private string[] Train(int threads)
    {
        bench.ClearCache();
        return
        [
            "env", $"XDG_CACHE_HOME={bench.PathOf("")}", $"OMP_NUM_THREADS={threads}", Skein, "train", bench.Data, "--target", "y",
            "--json", "--model", "trees", "--trees", "100", "--tree-option", "early_stopping_round=0", "--run-dir", bench.PathOf("run"),
        ];
    }

    private async Task<Timed> RunAsync(string[] command)
    {
        long start = Stopwatch.GetTimestamp();
        string last = (await ChildProcess.OutputAsync(command[0], command[1..], cancellationToken)).TrimEnd().Split('\n')[^1];
        return new(Stopwatch.GetElapsedTime(start).TotalSeconds, last.StartsWith('{') ? JsonElement.Parse(last) : default);
    }

    private sealed record Timed(double Seconds, JsonElement Result)
    {
        public double this[string field] => Result.GetProperty(field).GetDouble();
    }
}
