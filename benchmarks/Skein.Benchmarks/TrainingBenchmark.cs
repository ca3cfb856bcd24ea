using System.CommandLine;
using System.Diagnostics;
using System.Text.Json;

namespace Skein.Benchmarks;

/// <summary>
/// Samples per second of <c>skein train</c> against the same model in PyTorch, from the start of the first step to the end of the last.
/// The two alternate, and each ratio is taken within a round.
/// </summary>
internal static class TrainingBenchmark
{
    private static readonly TimeSpan Longest = TimeSpan.FromMinutes(20);
    private static readonly int[] Workers = [1, 2];

    private static readonly Training[] Trainings =
    [
        new("mlp", "fashion-mnist", "momentum", BatchSize: 96, Steps: 1250),
        new("cnn", "fashion-mnist", "momentum", BatchSize: 96, Steps: 625),
        new("resnet18", "fashion-mnist", "momentum", BatchSize: 96, Steps: 6),
        new("gpt-tiny", "language-model", "adamw", BatchSize: 24, Steps: 150),
        new("gpt-small", "language-model", "adamw", BatchSize: 24, Steps: 4),
    ];

    private static readonly Option<string[]> Models = new Option<string[]>("--models")
    {
        AllowMultipleArgumentsPerToken = true,
        Description = "Default: all",
    }.AcceptOnlyFromAmong([.. Trainings.Select(static training => training.Model)]);

    public static Command Command()
    {
        var command = new Command("training", "Training throughput against PyTorch") { Models };
        Comparison.AddOptions(command);
        command.SetAction((parsed, cancellationToken) => PrintAsync(Comparison.Of(parsed), parsed.GetValue(Models), cancellationToken));
        return command;
    }

    /// <summary>Measures the named models, or all, and prints a Markdown table.</summary>
    public static async Task PrintAsync(Comparison comparison, string[]? models, CancellationToken cancellationToken)
    {
        Console.WriteLine("| Model | Batch × steps | Samples/s, 1 process | Speed-up | Samples/s, 2 workers | Speed-up |");
        Console.WriteLine("| --- | --- | --- | --- | --- | --- |");
        foreach (Training training in Trainings.Where(training => models is null or [] || models.Contains(training.Model)))
        {
            string row = $"| `{training.Model}` | {training.BatchSize} × {training.Steps:N0} |";
            foreach (int workers in Workers)
            {
                List<(double Ours, double Theirs)> rounds = [];
                while (rounds.Count < comparison.Rounds)
                {
                    rounds.Add((
                        await SkeinAsync(comparison.Skein, training, workers, cancellationToken),
                        await PyTorchAsync(comparison, training, workers, cancellationToken)));
                    Console.Error.WriteLine($"{training.Model} on {workers}: {rounds[^1].Ours:N1} against {rounds[^1].Theirs:N1}");
                }

                double rate = Statistics.Median(rounds.Select(static round => round.Ours));
                row += $" {rate.ToString(rate < 100 ? "N1" : "N0", null)} |"
                    + $" {Statistics.MedianAndLowest([.. rounds.Select(static round => round.Ours / round.Theirs)])} |";
            }

            Console.WriteLine(row);
        }
    }

    private static async Task<double> PyTorchAsync(
        Comparison comparison, Training training, int workers, CancellationToken cancellationToken)
    {
        string output = await ChildProcess.OutputAsync(
            comparison.Python,
            [
                Path.Combine(comparison.Peers, "train_torch.py"), training.Model, "--workers", $"{workers}",
                "--batch-size", $"{training.BatchSize}", "--steps", $"{training.Steps}",
            ],
            cancellationToken);
        using var result = JsonDocument.Parse(output.Trim().Split('\n')[^1]);
        return result.RootElement.GetProperty("samples_per_second").GetDouble();
    }

    // The run is ended after its last step, because evaluating the larger models would take longer than training them.
    private static async Task<double> SkeinAsync(string skein, Training training, int workers, CancellationToken cancellationToken)
    {
        string run = Directory.CreateTempSubdirectory("skein-benchmark-").FullName;
        using Process process = ChildProcess.Start(
            skein,
            [
                "train", training.Workload, "--model", training.Model, "--workers", $"{workers}", "--batch-size", $"{training.BatchSize}",
                "--max-steps", $"{training.Steps}", "--optimizer", training.Optimizer, "--json", "--run-dir", run,
            ],
            redirect: true);
        try
        {
            Task drained = process.StandardOutput.ReadToEndAsync(cancellationToken);
            for (long start = Stopwatch.GetTimestamp(); Stopwatch.GetElapsedTime(start) < Longest;)
            {
                await Task.Delay(TimeSpan.FromSeconds(1), cancellationToken);
                bool hasEnded = drained.IsCompleted;
                if (SecondsUntil(training.Steps, run) is { } seconds) return training.Steps * training.BatchSize / seconds;
                if (hasEnded) break;
            }

            throw new InvalidOperationException($"skein train did not reach step {training.Steps} of {training.Model}");
        }
        finally
        {
            process.Kill(entireProcessTree: true);
            await process.WaitForExitAsync(CancellationToken.None);
            Directory.Delete(run, recursive: true);
        }
    }

    private static double? SecondsUntil(int step, string run)
    {
        string metrics = Path.Combine(run, "metrics.jsonl");
        if (!File.Exists(metrics)) return null;
        string? line = File.ReadLines(metrics).FirstOrDefault(line => line.StartsWith($"{{\"step\":{step},", StringComparison.Ordinal));
        if (line is null || !line.EndsWith('}')) return null;
        using var record = JsonDocument.Parse(line);
        return record.RootElement.GetProperty("elapsed_seconds").GetDouble();
    }

    private sealed record Training(string Model, string Workload, string Optimizer, int BatchSize, int Steps);
}
