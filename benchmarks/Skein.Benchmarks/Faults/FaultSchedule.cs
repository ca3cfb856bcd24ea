using System.CommandLine;
using System.Globalization;

namespace Skein.Benchmarks.Faults;

/// <summary>
/// Measures how much of its throughput a training keeps with faults as often as in torchft's published run: 62 in 30 minutes, 27 of them
/// kills.
/// </summary>
internal static class FaultSchedule
{
    // Every so many seconds; the rest are stops and partitions, longer than others wait for a silent worker.
    private const string Faults = "kill:every=66s; stop:every=102s,for=4s; partition:every=102s,for=4s";

    private static readonly Option<double> Minutes = new("--minutes") { DefaultValueFactory = static _ => 30 };
    private static readonly Option<int> Workers = new("--workers") { DefaultValueFactory = static _ => 8 };
    private static readonly Option<bool> Replay = new("--replay")
    {
        Description = "Train again without faults, and compare the parameters",
    };

    private static readonly Option<double> AtLeast = new("--at-least") { Description = "Fail where the goodput is lower" };

    public static Command Command()
    {
        var command = new Command("schedule", "Throughput that is left with 62 faults in half an hour")
        {
            Minutes, Workers, Replay, AtLeast, TrainRun.Skein,
        };
        command.SetAction(Run);
        return command;
    }

    private static async Task<int> Run(ParseResult parsed, CancellationToken cancellationToken)
    {
        string skein = parsed.GetValue(TrainRun.Skein)!;
        int workers = parsed.GetValue(Workers);
        string[] training =
        [
            "fashion-mnist", "--model", "cnn", "--batch-size", "256", "--epochs", "100000", "--transport", "tcp",
            "--optimizer", "momentum", "--elastic", $"1:{workers}",
        ];
        string directory = Directory.CreateTempSubdirectory("skein-chaos-").FullName;
        try
        {
            long steps = await DisturbedRun.StepsInAsync(parsed.GetValue(Minutes) * 60, skein, training, cancellationToken);
            DisturbedRun run = await DisturbedRun.RunAsync(directory, skein, training, Faults, steps, cancellationToken);
            double[] recoveries = [.. run.Recoveries.Order()];
            Console.WriteLine("| workers | minutes | faults | recoveries, s: median, worst | steps lost | goodput |");
            Console.WriteLine("| --- | --- | --- | --- | --- | --- |");
            Console.WriteLine(string.Create(
                CultureInfo.InvariantCulture,
                $"| {workers} | {run.Summary.GetProperty("wall_seconds").GetDouble() / 60:f1} | " +
                    $"{string.Join(", ", run.Faults.Select(static fault => $"{fault.Value} {fault.Key}"))} | " +
                    $"{Statistics.Median(recoveries):f2}, {recoveries[^1]:f2} | {run.Summary.GetProperty("steps_lost")} | " +
                    $"{run.Goodput:f4} |"));
            if (parsed.GetValue(Replay))
            {
                // It fails where the parameters differ.
                await ChildProcess.OutputAsync(skein, ["replay", directory], cancellationToken);
                Console.WriteLine($"without faults the parameters are the same: {run.Checksum}");
            }

            return run.Goodput >= parsed.GetValue(AtLeast) ? 0 : 1;
        }
        finally
        {
            Directory.Delete(directory, recursive: true);
        }
    }
}
