using System.CommandLine;
using System.Diagnostics;
using System.Text.Json;

namespace Skein.Benchmarks.Learning;

/// <summary><c>--task recommend</c> from a CSV file of synthetic clicks to a scored and saved model, with one thread a worker.</summary>
internal static class RecommendBenchmark
{
    private const string Peer = "benchmarks/peers/als_numpy.py";

    public static Command Command()
    {
        var size = new Option<int>("--rows") { DefaultValueFactory = static _ => 10_000_000, Description = "Rows of the larger file" };
        var python = new Option<string>("--python") { DefaultValueFactory = static _ => "python3", Description = "A Python with NumPy" };
        var command = new Command("recommend", "Implicit ALS by size and by workers, against NumPy") { TrainRun.Skein, python, size };
        command.SetAction(async (parsed, cancellationToken) =>
        {
            string folder = Directory.CreateTempSubdirectory("skein-benchmark-").FullName, data = Path.Combine(folder, "clicks.csv");
            Console.WriteLine("| Rows | Workers | Whole command, s | Step, s | GFLOP/s | Peak memory of a worker, MiB |");
            Console.WriteLine("| --- | --- | --- | --- | --- | --- |");
            try
            {
                foreach (int rows in (int[])[parsed.GetValue(size) / 10, parsed.GetValue(size)])
                {
                    await RunAsync(parsed.GetValue(python)!, Peer, "write", data, $"{rows}");
                    JsonElement peer = JsonElement.Parse(await RunAsync(parsed.GetValue(python)!, Peer, "train", data));
                    (double work, double theirs) = (Number(peer, "step_gflop"), Number(peer, "step_seconds"));
                    for (int workers = 1; workers <= 2; workers++)
                    {
                        long start = Stopwatch.GetTimestamp();
                        JsonElement run = JsonElement.Parse(await RunAsync(
                            parsed.GetValue(TrainRun.Skein)!, "train", data, "--task", "recommend", "--user-column", "user",
                            "--item-column", "item", "--factors", "64", "--confidence", "4", "--regularization", "0.5",
                            "--workers", $"{workers}", "--json", "--run-dir", Path.Combine(folder, "run")));
                        double whole = Stopwatch.GetElapsedTime(start).TotalSeconds;
                        double step = Number(run, "wall_seconds") / Number(run, "steps");
                        double memory = Number(run, "peak_rss_bytes") / (1 << 20);
                        Console.WriteLine($"| {rows:N0} | {workers} | {whole:F1} | {step:F3} | {work / step:F0} | {memory:F0} |");
                    }

                    Console.WriteLine($"| {rows:N0} | NumPy | | {theirs:F3} | {work / theirs:F0} | |");
                    Console.WriteLine($"| | A matrix product | | | {Number(peer, "product_gflops"):F0} | |");
                }
            }
            finally
            {
                Directory.Delete(folder, recursive: true);
            }

            Task<string> RunAsync(params string[] words) =>
                ChildProcess.OutputAsync("env", ["OMP_NUM_THREADS=1", .. words], cancellationToken);
        });
        return command;
    }

    private static double Number(JsonElement result, string field) => result.GetProperty(field).GetDouble();
}
