using System.CommandLine;
using System.Globalization;

namespace Skein.Benchmarks.Redundant;

/// <summary>
/// Measures what redundancy adds to the steps of a training with ZeRO 3. Equal runs differ by more than what is sought, so the steps that
/// make a mirror are compared with their neighbours. What it might add to every step would show against the runs without it before and
/// after.
/// </summary>
internal static class RedundantStepBenchmark
{
    private static readonly Option<int> Processes = new("--procs") { DefaultValueFactory = static _ => 2 };
    private static readonly Option<int> Batch = new("--batch")
    {
        DefaultValueFactory = static _ => 256,
        Description = "Samples of each rank in a step",
    };
    private static readonly Option<int> Steps = new("--steps") { DefaultValueFactory = static _ => 80 };
    private static readonly Option<int> Rounds = new("--rounds") { DefaultValueFactory = static _ => 5 };

    public static Command Command()
    {
        var command = new Command("step", "Step time of ZeRO 3 with and without redundancy") { Processes, Batch, Steps, Rounds };
        command.SetAction(Run);
        return command;
    }

    private static async Task Run(ParseResult parsed, CancellationToken cancellationToken)
    {
        Console.WriteLine(
            "| step, ms | steps between mirrors | a mirror, steps | times without: by neighbours | by other runs | those, of each other |");
        Console.WriteLine("| --- | --- | --- | --- | --- | --- |");
        double before = Mean(await MeasureAsync("none"));
        for (int round = 0; round < parsed.GetValue(Rounds); round++)
        {
            RedundantStep[] steps = await MeasureAsync("1");
            double after = Mean(await MeasureAsync("none"));
            int[] mirrors = [.. Enumerable.Range(2, Math.Max(0, steps.Length - 5)).Where(at => steps[at].SinceMirror == 0)];
            if (mirrors.Length == 0) throw new InvalidOperationException($"no mirror was made in {steps.Length} steps: give more --steps");
            double between = mirrors.Average(at => steps[at - 1].SinceMirror!.Value + 1);
            // The step after it counts too: the other rank may be late for it.
            double cost = mirrors.Average(at =>
                2 * ((Mean(steps[at..(at + 2)]) / Mean([.. steps[(at - 2)..at], .. steps[(at + 2)..(at + 4)]])) - 1));
            Console.WriteLine(string.Create(
                CultureInfo.InvariantCulture,
                $"| {Mean(steps) * 1e3:f0} | {between:f0} | {cost:f2} | {1 + (cost / between):f3} | "
                + $"{2 * Mean(steps) / (before + after):f3} | {after / before:f3} |"));
            before = after;
        }

        Task<RedundantStep[]> MeasureAsync(string redundancy) => MeasuredRanks.RunAsync<RedundantWork, RedundantStep[]>(
            "redundant-worker", new RedundantWork(redundancy, parsed.GetValue(Batch), parsed.GetValue(Steps)), parsed.GetValue(Processes),
            cancellationToken);
    }

    private static double Mean(RedundantStep[] steps) => steps.Average(static step => step.Seconds);
}
