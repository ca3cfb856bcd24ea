using System.CommandLine;
using System.Diagnostics;
using System.Globalization;
using System.Net;
using System.Runtime.CompilerServices;
using System.Text.Json;
using Skein.Collectives;
using Skein.Collectives.Recording;
using Skein.Core.Runs;
using Skein.Hosting.Launching;
using Skein.Hosting.Observability;
using Skein.Training;
using Skein.Training.Data;
using Skein.Training.Telemetry;
using static TorchSharp.torch;

namespace Skein.Benchmarks.Diagnosing;

/// <summary>
/// The cost to a step of being watched. One run of two ranks has pieces with it off and on by turns: metrics, TensorBoard, a Prometheus
/// endpoint that is read and an OTLP collector, or the trace. All pieces together have what exporters do now and then; the median of
/// neighbours has only what every step costs, and less noise.
/// </summary>
internal static class TelemetryOverhead
{
    private const int Piece = 16;

    // Pieces with everything on, in which code is compiled.
    private const int Settling = 80;

    // Of those that are on: every five seconds at 5 ms a step.
    private const int PiecesBetweenScrapes = 64;
    private const int MetricsPort = 29_700;
    private const string Collector = "http://127.0.0.1:29699/";

    private static readonly Option<int> Rounds = new("--rounds") { DefaultValueFactory = static _ => 5 };
    private static readonly Option<string[]> Models = new("--models")
    {
        AllowMultipleArgumentsPerToken = true,
        DefaultValueFactory = static _ => ["mlp", "cnn"],
    };

    private static readonly Option<bool> NoTrace = new("--no-trace") { Description = "Leave out the runs with a trace" };
    private static readonly Option<int> Pieces = new("--pieces") { DefaultValueFactory = static _ => 400 };
    private static readonly Argument<string> Model = new("model");
    private static readonly Argument<string> What = new("what");
    private static readonly Argument<int> Count = new("pieces");

    public static Command Command()
    {
        var command = new Command("overhead", "What everything on, and tracing, adds to a step") { Rounds, Pieces, Models, NoTrace };
        command.SetAction(RunAsync);
        return command;
    }

    public static Command WorkerCommand()
    {
        var command = new Command("watched-rank") { Model, What, Count };
        command.Hidden = true;
        command.SetAction((parsed, _) => WorkAsync(parsed.GetValue(Model)!, parsed.GetValue(What) == "trace", parsed.GetValue(Count)));
        return command;
    }

    private static async Task RunAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        using var collector = new HttpListener { Prefixes = { Collector } };
        collector.Start();
        _ = CollectAsync(collector);
        Console.WriteLine("| model | what is on | step, ms | adds, with 95 % | median run | worst run | median of neighbours |");
        Console.WriteLine("| --- | --- | --- | --- | --- | --- | --- |");
        foreach (string model in parsed.GetValue(Models)!)
        {
            foreach (string what in parsed.GetValue(NoTrace) ? ["all"] : (string[])["all", "trace"])
            {
                var runs = new List<Pair[]>();
                for (int round = 0; round < parsed.GetValue(Rounds); round++)
                {
                    runs.Add(await MeasureAsync(model, what, parsed.GetValue(Pieces), cancellationToken));
                }

                Console.WriteLine($"| {model} | {what} | {Describe(runs)} |");
            }
        }
    }

    private static async Task CollectAsync(HttpListener collector)
    {
        while (collector.IsListening)
        {
            HttpListenerContext context = await collector.GetContextAsync();
            await context.Request.InputStream.CopyToAsync(Stream.Null);
            context.Response.Close();
        }
    }

    private static string Describe(List<Pair[]> runs)
    {
        Pair[] pairs = [.. runs.SelectMany(static run => run)];
        double added = Added(pairs);
        // The standard error of a ratio of sums (Cochran 1977, section 6.4).
        double error = Math.Sqrt(pairs.Sum(pair => Math.Pow(pair.On - ((1 + added) * pair.Off), 2))) / pairs.Sum(static pair => pair.Off);
        return string.Create(
            CultureInfo.InvariantCulture,
            $"{Statistics.Median(pairs.Select(static pair => pair.Off)) / Piece * 1e3:0.0} | {added:0.00%} ± {1.96 * error:0.00%} | "
            + $"{Statistics.Median(runs.Select(Added)):0.00%} | {runs.Max(Added):0.00%} | "
            + $"{Statistics.Median(pairs.Select(static pair => (pair.On / pair.Off) - 1)):0.00%}");

        static double Added(Pair[] pairs) => (pairs.Sum(static pair => pair.On) / pairs.Sum(static pair => pair.Off)) - 1;
    }

    private static async Task<Pair[]> MeasureAsync(string model, string what, int pieces, CancellationToken cancellationToken)
    {
        string directory = Directory.CreateTempSubdirectory("skein-overhead-").FullName;
        try
        {
            LaunchOutcome outcome = await Launcher.RunAsync(
                new LaunchOptions
                {
                    Program = Environment.ProcessPath!,
                    Arguments = [typeof(TelemetryOverhead).Assembly.Location, "watched-rank", model, what, $"{pieces}"],
                    ProcessesPerNode = 2,
                    Output = LaunchOutput.None,
                    RunDirectory = directory,
                    Trace = what == "trace" ? TraceSteps.All : null,
                    Environment = new Dictionary<string, string>
                    {
                        ["OMP_NUM_THREADS"] = "1",
                        ["OTEL_EXPORTER_OTLP_PROTOCOL"] = "http/protobuf",
                        // Spans go when a batch is full and not by the clock, so in a piece that is on: 32 are five seconds'.
                        ["OTEL_BSP_SCHEDULE_DELAY"] = "600000",
                        ["OTEL_BSP_MAX_EXPORT_BATCH_SIZE"] = "32",
                    },
                },
                cancellationToken);
            if (outcome.ExitCode != 0) throw new InvalidOperationException(outcome.Failure);
            string result = await File.ReadAllTextAsync(Path.Combine(directory, "result"), cancellationToken);
            return JsonSerializer.Deserialize<Pair[]>(result)!;
        }
        finally
        {
            Directory.Delete(directory, recursive: true);
        }
    }

    private static async Task WorkAsync(string name, bool traces, int pieces)
    {
        set_num_threads(1);
        string run = Environment.GetEnvironmentVariable("SKEIN_RUN_DIR")!;
        await using ProcessGroup group = await ProcessGroup.InitializeAsync();
        using nn.Module<Tensor, Tensor> model = DataParallelWorker.Make(name);
        using InMemoryDataset data = DataParallelWorker.Images(2048);
        using var file = File.Create(Path.Combine(run, $"rank-{group.Rank}.metrics.jsonl"));
        var log = new StepLog(file, () => group.BytesSent) { IsBatched = true };
        using var events = new TensorBoardWriter(run);
        using TelemetryExport? export =
            traces ? null : TelemetryExport.Start(group.Rank, MetricsPort + group.Rank, new Uri(Collector), IPAddress.Loopback);
        using var prometheus = new HttpClient(new SocketsHttpHandler { UseProxy = false });
        var scrapes = new List<Task>();
        InstrumentSwitch? instruments = null;
        var time = new List<double>();
        (bool isOn, int piecesOn, long since) = (true, 0, 0);
        var trainer = new Trainer(
            model, static parameters => optim.SGD(parameters, 0.01), static (output, labels) => nn.functional.cross_entropy(output, labels))
        {
            Strategy = new DataParallel(group),
            BatchSize = 64 * group.WorldSize,
            MaxSteps = (long)(Settling + pieces) * Piece,
            StepCompleted = step =>
            {
                if (isOn && !traces)
                {
                    log.Add(step);
                    events.AddScalars(step.Step, ("loss", step.Loss), ("learning_rate", step.LearningRate));
                }

                if (step.Step % Piece != 0) return;
                log.Flush();
                time.Add(Stopwatch.GetElapsedTime(since).TotalSeconds);
                isOn = time.Count < Settling || IsOn(time.Count - Settling);
                if (traces) StepsOf(TraceLog.OfThisProcess) = isOn ? TraceSteps.All : default;
                else (instruments ??= new InstrumentSwitch()).Set(isOn);
                since = Stopwatch.GetTimestamp();
                if (traces || !isOn || piecesOn++ % PiecesBetweenScrapes != 0) return;
                scrapes.Add(prometheus.GetByteArrayAsync(new Uri($"http://localhost:{MetricsPort + group.Rank}/metrics")));
            },
        };
        await trainer.FitAsync(data, int.MaxValue);
        await Task.WhenAll(scrapes);
        if (group.Rank != 0) return;
        IEnumerable<Pair> pairs = time.Skip(Settling).Chunk(2).Take(pieces / 2)
            .Select(static (two, at) => IsOn(2 * at) ? new Pair(two[0], two[1]) : new Pair(two[1], two[0]));
        await File.WriteAllTextAsync(Path.Combine(run, "result"), JsonSerializer.Serialize(pairs));
    }

    // A person chooses one range of steps, whose neighbours differ by more than what is sought.
    [UnsafeAccessor(UnsafeAccessorKind.Field, Name = "steps")]
    private static extern ref TraceSteps StepsOf(TraceLog trace);

    // Of two neighbours one, and by turns neither the first nor every other (Thue and Morse), as what returns after some steps might be
    // too.
    private static bool IsOn(int piece) => int.PopCount(piece) % 2 == 1;

    /// <summary>The seconds of two neighbouring pieces.</summary>
    private readonly record struct Pair(double On, double Off);
}
