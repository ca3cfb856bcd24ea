using System.CommandLine;

namespace Skein.Benchmarks;

/// <summary>
/// Data-parallel training throughput: synthetic 28x28 images, SGD, one compute thread for each process, real
/// processes. Rounds alternate the configurations so that noise falls on all alike; the ratio is taken within each.
///   single: one process, the other cores idle
///   pair:   N processes that do not communicate: what sharing memory and cores alone costs
///   ddp:    N processes with DataParallel
///   threads: one process with N threads and the batch of all N, which is what a user would do instead
/// As many steps as are timed come first, untimed: the runtime compiles hot code again in the background meanwhile.
/// Efficiency is ddp's steps per second (every worker steps together) over single's.
/// </summary>
internal static class DataParallelBenchmark
{
    private static readonly Option<string[]> Models = new("--models")
    {
        DefaultValueFactory = static _ => ["mlp", "cnn"],
        AllowMultipleArgumentsPerToken = true,
    };
    private static readonly Option<int> Processes = new("--procs") { DefaultValueFactory = static _ => 2 };
    private static readonly Option<int> Rounds = new("--rounds") { DefaultValueFactory = static _ => 5 };
    private static readonly Option<int> Batch = new("--batch")
    {
        DefaultValueFactory = static _ => 64,
        Description = "Samples for each worker",
    };
    private static readonly Option<int> Steps = new("--steps") { Description = "0: 600 for mlp, 200 for cnn" };
    private static readonly Option<string> Overlap = new("--overlap")
    {
        DefaultValueFactory = static _ => "auto",
        Description = "auto, on or off",
    };

    public static Command Command()
    {
        var command = new Command("ddp", "Data-parallel training throughput, single against N processes")
        {
            Models, Processes, Rounds, Batch, Steps, Overlap,
        };
        command.SetAction(Run);
        return command;
    }

    private static async Task Run(ParseResult parsed, CancellationToken cancellationToken)
    {
        Console.WriteLine(
            "model,params,config,procs,round,steps_per_s,samples_per_s,peak_rss_MiB_per_proc,ratio_to_single,ms_a_step");
        foreach (string model in parsed.GetValue(Models)!)
        {
            int steps = parsed.GetValue(Steps) is > 0 and var given ? given : model == "mlp" ? 600 : 200;
            var seen = new Dictionary<string, List<(double Rate, double Ratio, double Peak)>>();
            for (int round = 0; round < parsed.GetValue(Rounds); round++)
            {
                double single = 0;
                int many = parsed.GetValue(Processes);
                foreach ((string kind, int processes) in new[] { ("single", 1), ("pair", many), ("ddp", many), ("threads", 1) })
                {
                    var work = new DataParallelWork(model, kind, parsed.GetValue(Batch), steps, steps, parsed.GetValue(Overlap)!);
                    if (kind == "threads") work = work with { Batch = many * work.Batch, Threads = many };
                    Measurement result = await MeasuredRanks.RunAsync<DataParallelWork, Measurement>(
                        "ddp-worker", work, processes, cancellationToken);
                    if (single == 0) single = result.StepsPerSecond;
                    double ratio = result.StepsPerSecond / single;
                    if (!seen.TryGetValue(kind, out var list)) seen[kind] = list = [];
                    list.Add((result.StepsPerSecond, ratio, result.PeakMiB));
                    Console.WriteLine(
                        $"{model},{result.Parameters},{kind},{processes},{round},{result.StepsPerSecond:f1},"
                        + $"{result.StepsPerSecond * processes * work.Batch:f0},"
                        + $"{result.PeakMiB:f0},{ratio:f3},{result.Account}");
                }
            }

            foreach ((string kind, var list) in seen)
            {
                Console.WriteLine(
                    $"# {model} {kind}: median {Statistics.Median(list.Select(static entry => entry.Rate)):f1} steps/s, "
                    + $"ratio median {Statistics.Median(list.Select(static entry => entry.Ratio)):f3} "
                    + $"({list.Min(static entry => entry.Ratio):f3}..{list.Max(static entry => entry.Ratio):f3}), "
                    + $"peak rss {list.Max(static entry => entry.Peak):f0} MiB");
            }

            foreach ((string one, string other) in new[] { ("ddp", "pair"), ("ddp", "threads"), ("pair", "threads") })
            {
                double[] gains = [.. seen[one].Zip(seen[other], static (first, second) => first.Rate / second.Rate)];
                Console.WriteLine(
                    $"# {model} {one} over {other}: median {Statistics.Median(gains):f3} ({gains.Min():f3}..{gains.Max():f3})");
            }
        }
    }
}
