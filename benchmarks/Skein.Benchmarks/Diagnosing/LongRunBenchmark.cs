using System.CommandLine;
using System.Globalization;
using System.Security.Cryptography;
using System.Text.Json;
using Skein.Core.Runs;
using Skein.Jobs.RemoteRuns;
using Skein.Training;
using Skein.Training.LibTorch;
using Skein.Training.Recording;
using Skein.Training.Reports;
using Skein.Training.Telemetry;

namespace Skein.Benchmarks.Diagnosing;

/// <summary>
/// Records and uploads a million generated steps on a simulated clock, with a spike in the middle, and then times <c>skein plot</c> and
/// <c>skein diagnose</c> on them. Exits with 1 if a target is missed.
/// </summary>
internal static class LongRunBenchmark
{
    private const int Steps = 1_000_000, SpikeStart = 400_000, SpikeSteps = 30;
    private const int RecorderBytes = 256 << 10;
    private const double MaxUploads = 2, MaxSeconds = 3, MaxPlotBytes = 1e6;

    private static readonly Option<double> StepSeconds = new("--step-seconds") { DefaultValueFactory = static _ => 0.6 };
    private static readonly Option<string> Plot = new("--output") { DefaultValueFactory = static _ => "artifacts/long-run.svg" };

    public static Command Command()
    {
        var command = new Command("long-run", "Uploads, plot and diagnosis of a million steps") { TrainRun.Skein, StepSeconds, Plot };
        command.SetAction(RunAsync);
        return command;
    }

    private static async Task<int> RunAsync(ParseResult parsed, CancellationToken token)
    {
        NativeLibTorch.Load();
        string skein = parsed.GetValue(TrainRun.Skein)!;
        string plot = parsed.GetValue(Plot)!;
        DirectoryInfo run = Directory.CreateTempSubdirectory("skein-long-run-");
        using var cleanup = new Core.OnDispose(() => run.Delete(recursive: true));
        var bucket = new CountingBucket();
        var uploader = new RunUploader(run.FullName, bucket);
        Record(run.FullName, uploader, TimeSpan.FromSeconds(parsed.GetValue(StepSeconds)));
        uploader.Upload(isFinal: true);
        foreach (FileInfo file in run.GetFiles()) CheckObject(bucket, file);
        double recorded = run.GetFiles().Sum(static file => file.Length);
        double ratio = bucket.Received / recorded;
        Console.WriteLine($"recorded {recorded / 1e6:f0} MB, uploaded {ratio:f2} times that (target {MaxUploads})");

        File.Delete(Path.Combine(run.FullName, RunFiles.RankRecorder(0)));
        (_, double plotting) = await MeasureAsync([skein, "plot", run.FullName, "--output", plot], token);
        long plotBytes = new FileInfo(plot).Length;
        Console.WriteLine($"plot: {plotting:f2} CPU s (target {MaxSeconds}), {plotBytes / 1e3:f0} kB");
        (string json, double diagnosing) = await MeasureAsync([skein, "diagnose", run.FullName, "--json"], token);
        double? since = JsonElement.Parse(json).GetProperty("findings").EnumerateArray()
            .Where(static finding => finding.Text("cause") == "loss-spike").Max(static finding => finding.Number("since_step"));
        Console.WriteLine($"diagnose: {diagnosing:f2} CPU s (target {MaxSeconds}), spike from step {since}");
        bool isQuick = Math.Max(plotting, diagnosing) <= MaxSeconds;
        return ratio <= MaxUploads && isQuick && plotBytes < MaxPlotBytes && since == SpikeStart ? 0 : 1;
    }

    private static void Record(string directory, RunUploader uploader, TimeSpan stepTime)
    {
        var clock = new SimulatedClock();
        var random = new Random(1);
        using var run = new RunWriter(directory);
        using RecordStream metrics = run.RecordMetrics(RunFiles.Metrics, append: false);
        using var events = TensorBoardWriter.CreateForRun(directory);
        var log = new StepLog(metrics, null, clock) { IsBatched = true, Aggregator = new(0), Copy = new StepEvents(events).Add };
        var pace = new UploadPace(uploader, () => clock.Age);
        var recorder = new byte[RecorderBytes];
        TimeSpan nextUpload = UploadPace.Tick;
        for (int step = 1; step <= Steps; step++)
        {
            clock.Age += stepTime;
            log.Add(CreateStep(step, stepTime, random));
            if (clock.Age < nextUpload) continue;
            log.Flush();
            events.Flush();
            File.AppendAllText(run.PathOf(RunFiles.RankLog(0)), $"step {step} of {Steps} after {clock.Age}, loss {random.NextDouble()}\n");
            File.WriteAllBytes(run.PathOf(RunFiles.RankRecorder(0)), recorder);
            pace.UploadDue();
            // The ticks within the shortest possible pause would find nothing to do.
            nextUpload = clock.Age + UploadPace.PauseAfter(clock.Age, 0, TimeSpan.Zero);
        }

        log.Flush();
    }

    private static StepInfo CreateStep(int step, TimeSpan time, Random random)
    {
        double loss = 2 + (8 / Math.Pow(step, 0.3)) + (random.NextDouble() / 10);
        if (step is >= SpikeStart and < SpikeStart + SpikeSteps) loss *= 3;
        var phases = default(StepPhases) with { Data = Part(0.01), Forward = Part(0.3), Backward = Part(0.6), Optimizer = Part(0.09) };
        return new StepInfo(step, 0, (float)loss, 64, 1e-3 / Math.Sqrt(step), random.NextDouble(), phases.Total, Part(0.01))
        {
            Phases = phases,
            OwnLoss = loss,
            OwnSamples = 64,
        };

        TimeSpan Part(double share) => time * share * (0.95 + (random.NextDouble() / 10));
    }

    private static void CheckObject(CountingBucket bucket, FileInfo file)
    {
        using FileStream local = file.OpenRead();
        using Stream stored = bucket.OpenRead("", file.Name, 0, int.MaxValue);
        if (!SHA256.HashData(local).SequenceEqual(SHA256.HashData(stored))) throw new InvalidDataException($"{file.Name} differs");
    }

    /// <summary>Returns a command's first line of output, and its user and system time.</summary>
    private static async Task<(string Output, double Seconds)> MeasureAsync(string[] command, CancellationToken token)
    {
        const string Script = "LC_ALL=C TIMEFORMAT='%U %S'; { time \"$@\" 2>&3; } 3>&2 2>&1; true";
        string[] lines = (await ChildProcess.OutputAsync("bash", ["-c", Script, "bash", .. command], token)).TrimEnd().Split('\n');
        return (lines[0], lines[^1].Split(' ').Sum(static seconds => double.Parse(seconds, CultureInfo.InvariantCulture)));
    }

    private sealed class SimulatedClock : TimeProvider
    {
        public TimeSpan Age { get; set; }

        public override long TimestampFrequency => TimeSpan.TicksPerSecond;

        public override long GetTimestamp() => Age.Ticks;
    }
}
