using System.CommandLine;
using System.Diagnostics;

namespace Skein.Benchmarks;

/// <summary>Times start-up on two workers against PyTorch's: until the first step has ended, and until the exit.</summary>
internal static class StartupBenchmark
{
    private static readonly TimeSpan Timeout = TimeSpan.FromMinutes(5);

    public static Command Command()
    {
        var command = new Command("startup", "Time to the first step, against PyTorch");
        Comparison.AddOptions(command);
        command.SetAction(async (parsed, cancellationToken) =>
        {
            var comparison = Comparison.Of(parsed);
            string script = Path.Combine(comparison.Peers, "train_torch.py");
            var pairs = new List<(Times Skein, Times Peer)>();
            // The first round fills the page cache, and does not count.
            for (int round = 0; round <= comparison.Rounds; round++)
            {
                Times skein = await TimeSkeinAsync(comparison.Skein, cancellationToken);
                Times peer = await TimePeerAsync(comparison.Python, script, cancellationToken);
                if (round > 0) pairs.Add((skein, peer));
            }

            Console.WriteLine("| Until | Skein | PyTorch | Ratio: median (worst) |\n| --- | --- | --- | --- |");
            PrintRow("The first step", [.. pairs.Select(static pair => (pair.Skein.FirstStep, pair.Peer.FirstStep))]);
            PrintRow("The exit", [.. pairs.Select(static pair => (pair.Skein.Exit, pair.Peer.Exit))]);
        });
        return command;
    }

    // Before it exits, Skein also evaluates 10,000 test images and saves the model. The peer does neither.
    private static async Task<Times> TimeSkeinAsync(string skein, CancellationToken cancellationToken)
    {
        DirectoryInfo run = Directory.CreateTempSubdirectory("skein-benchmark-");
        try
        {
            string[] arguments =
                ["train", "fashion-mnist", "--model", "cnn", "--workers", "2", "--max-steps", "1", "--verbose", "--run-dir", run.FullName];
            return await TimeAsync(new ProcessStartInfo(skein, arguments), "  step 1", cancellationToken);
        }
        finally
        {
            run.Delete(recursive: true);
        }
    }

    private static Task<Times> TimePeerAsync(string python, string script, CancellationToken cancellationToken)
    {
        var start = new ProcessStartInfo(python, [script, "cnn", "--workers", "2", "--steps", "1"]);
        // Otherwise the line would arrive only at the exit.
        start.Environment["PYTHONUNBUFFERED"] = "1";
        return TimeAsync(start, "samples_per_second", cancellationToken);
    }

    /// <summary>Runs a program that prints <paramref name="marker"/>, on either stream, after its first step.</summary>
    /// <exception cref="InvalidOperationException">It failed, or never printed the marker.</exception>
    private static async Task<Times> TimeAsync(ProcessStartInfo start, string marker, CancellationToken cancellationToken)
    {
        start.RedirectStandardOutput = start.RedirectStandardError = true;
        var clock = Stopwatch.StartNew();
        double? firstStep = null;
        using Process process = Process.Start(start)!;
        try
        {
            string?[] lastLines = await Task.WhenAll(WatchAsync(process.StandardOutput), WatchAsync(process.StandardError))
                .WaitAsync(Timeout, cancellationToken);
            await process.WaitForExitAsync(cancellationToken).WaitAsync(Timeout, cancellationToken);
            return process.ExitCode == 0 && firstStep is { } seconds
                ? new Times(seconds, clock.Elapsed.TotalSeconds)
                : throw new InvalidOperationException($"{start.FileName} did not train (exit code {process.ExitCode}): {lastLines[1]}");
        }
        finally
        {
            if (!process.HasExited) process.Kill(entireProcessTree: true);
        }

        async Task<string?> WatchAsync(StreamReader output)
        {
            string? last = null;
            while (await output.ReadLineAsync(cancellationToken) is { } line)
            {
                if (line.Contains(marker, StringComparison.Ordinal)) firstStep ??= clock.Elapsed.TotalSeconds;
                last = line;
            }

            return last;
        }
    }

    private static void PrintRow(string name, (double Skein, double Peer)[] pairs)
    {
        double[] ratios = [.. pairs.Select(static pair => pair.Skein / pair.Peer)];
        Console.WriteLine(
            $"| {name} | {Statistics.Median(pairs.Select(static pair => pair.Skein)):0.00} s "
            + $"| {Statistics.Median(pairs.Select(static pair => pair.Peer)):0.00} s "
            + $"| {Statistics.Median(ratios):0.00} ({ratios.Max():0.00}) |");
    }

    /// <summary>Seconds since the process was started.</summary>
    private readonly record struct Times(double FirstStep, double Exit);
}
