using System.Text.Json;

namespace Skein.Benchmarks.Faults;

/// <summary>A training that lost workers, as its files tell it.</summary>
/// <param name="Summary">Of <c>summary.json</c>.</param>
/// <param name="Faults">How many of each kind there were.</param>
internal sealed record DisturbedRun(JsonElement Summary, IReadOnlyDictionary<string, int> Faults)
{
    // Long enough for its rate to be that of any longer run.
    private const int StepsToTry = 60;

    public string Checksum => Summary.GetProperty("parameter_checksum").GetString()!;

    public double Goodput => Summary.GetProperty("goodput").GetDouble();

    public double[] Recoveries => Summary.GetProperty("recovery_seconds").Deserialize<double[]>()!;

    /// <summary>The number of steps that a training makes in so many seconds, as a short one without faults tells.</summary>
    public static async Task<long> StepsInAsync(
        double seconds, string skein, IReadOnlyList<string> training, CancellationToken cancellationToken)
    {
        TrainRun trial = await TrainRun.RunAsync(skein, [.. training, "--max-steps", $"{StepsToTry}"], cancellationToken);
        return Math.Max(1, (long)(seconds / trial.StepSeconds(warmUp: StepsToTry / 2)));
    }

    /// <summary>Trains in that folder, with faults.</summary>
    /// <exception cref="InvalidOperationException">It failed, or has left something behind.</exception>
    public static async Task<DisturbedRun> RunAsync(
        string directory, string skein, IEnumerable<string> training, string faults, long steps, CancellationToken cancellationToken)
    {
        int shared = Directory.GetFiles("/dev/shm").Length;
        await ChildProcess.OutputAsync(
            skein, ["train", .. training, "--max-steps", $"{steps}", "--chaos", faults, "--run-dir", directory, "--json"],
            cancellationToken);
        int left = Directory.GetFiles("/dev/shm").Length - shared;
        if (left > 0) throw new InvalidOperationException($"the job has left {left} files in /dev/shm");
        return new DisturbedRun(
            Read(await File.ReadAllTextAsync(Path.Combine(directory, "summary.json"), cancellationToken)),
            File.ReadLines(Path.Combine(directory, "faults.jsonl")).CountBy(static line => Read(line).GetProperty("fault").GetString()!)
                .ToDictionary());
    }

    private static JsonElement Read(string json) => JsonElement.Parse(json);
}
