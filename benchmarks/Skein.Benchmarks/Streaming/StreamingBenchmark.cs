using System.CommandLine;

namespace Skein.Benchmarks.Streaming;

/// <summary>Training on streamed tables: under a memory limit, against training from memory, and with ten times the rows.</summary>
internal static class StreamingBenchmark
{
    private const int WideColumns = 500, NarrowColumns = 20, ComparedSteps = 50;
    private const string Narrow = "--batch-size 1536";

    private static readonly Option<int> Limit = new("--limit-mib") { DefaultValueFactory = static _ => 512, Description = "Memory limit" };
    private static readonly Option<int> Rows = new("--rows") { DefaultValueFactory = static _ => 200_000, Description = "Table size" };

    public static Command Create() => new("stream", "Tables larger than memory")
    {
        Mode("limit", "A file four times a cgroup's memory limit, with kills; needs root and cgroup v1", Limit, UnderLimitAsync),
        Mode("speed", "Streamed against in-memory training", Rows, SpeedAsync),
        Mode("scale", "Time and memory for ten times the rows", Rows, ScaleAsync),
    };

    private static Command Mode(string name, string description, Option<int> size, Func<string, int, Task> run)
    {
        var command = new Command(name, description) { TrainRun.Skein, size };
        command.SetAction((parsed, _) => run(parsed.GetValue(TrainRun.Skein)!, parsed.GetValue(size)));
        return command;
    }

    private static async Task UnderLimitAsync(string skein, int mebibytes)
    {
        using var group = new MemoryLimit(mebibytes);
        using var bench = new TableBench(skein) { Group = group.Folder };
        bench.Generate(4 * group.Bytes / (WideColumns * sizeof(double)), WideColumns);
        Console.WriteLine($"limit {mebibytes} MiB, file {new FileInfo(bench.Data).Length >> 20} MiB");
        await SurviveAsync(bench);
        Console.WriteLine(group.Kills);
    }

    private static async Task SurviveAsync(TableBench bench)
    {
        const string Common = "--validation-split 0.02 --batch-size 384";
        string brief = $"{Common} --max-steps {ComparedSteps}";
        Measured whole = await bench.TrainAsync("whole", Common);
        Console.WriteLine($"a whole epoch: {whole["steps"]} steps, accuracy {whole["test_accuracy"]:F3}, {whole.CpuSeconds:F0} CPU s");
        foreach (int workers in (int[])[1, 2, 3])
        {
            string job = $"{brief} --workers {workers} --checkpoint-every 10 --checkpoint-sync";
            await bench.TrainAsync($"{workers}", $"{job} --chaos kill:rank={workers - 1},step=35", exitCode: 1);
            Compare($"{workers} worker(s), killed and resumed", $"{workers}", await bench.TrainAsync($"{workers}", $"{job} --resume"));
        }

        Measured elastic = await bench.TrainAsync("elastic", $"{brief} --elastic 1:3 --chaos kill:rank=1,step=35");
        Compare("elastic, 1 of 3 killed", "elastic", elastic);
        foreach (string[] command in (string[][])[["evaluate"], ["predict", "--output", bench.PathOf("scores.csv")]])
        {
            Measured pass = await bench.RunAsync([.. command, bench.PathOf("whole"), bench.Data]);
            Console.WriteLine($"{command[0]}: {pass["rows"]} rows, {pass.CpuSeconds:F0} CPU s");
        }

        void Compare(string name, string run, Measured result)
        {
            Dictionary<long, double> expected = bench.Steps("whole", "loss"), actual = bench.Steps(run, "loss");
            double difference = actual.Max(step => Math.Abs((step.Value / expected[step.Key]) - 1));
            Console.WriteLine($"{name}: {actual.Count} losses within {difference:0.0e0} of the epoch's, {result.CpuSeconds:F0} CPU s");
        }
    }

    private static async Task SpeedAsync(string skein, int rows)
    {
        using var bench = new TableBench(skein);
        bench.Generate(rows, NarrowColumns);
        for (int round = 0; round < 3; round++)
        {
            bench.ClearCache();
            Measured memory = await bench.TrainAsync($"memory{round}", Narrow, "1TiB");
            Measured streamed = await bench.TrainAsync($"disk{round}", Narrow, "0B");
            Console.WriteLine(
                $"CPU s in memory {memory.CpuSeconds:F2}, streamed {streamed.CpuSeconds:F2}; "
                + $"samples/s {memory["samples_per_second"]:F0} and {streamed["samples_per_second"]:F0}; "
                + $"same checksum: {Checksum(memory) == Checksum(streamed)}");
        }

        static string? Checksum(Measured run) => run.Result.GetProperty("parameter_checksum").GetString();
    }

    private static async Task ScaleAsync(string skein, int rows)
    {
        using var bench = new TableBench(skein);
        foreach (long count in (long[])[rows, 10L * rows])
        {
            bench.Generate(count, NarrowColumns);
            Measured run = await bench.TrainAsync($"{count}", Narrow, "0B");
            Console.WriteLine($"{count} rows: {run.CpuSeconds:F1} CPU s, peak resident memory {run["peak_rss_bytes"] / (1 << 20):F0} MiB");
        }
    }
}
