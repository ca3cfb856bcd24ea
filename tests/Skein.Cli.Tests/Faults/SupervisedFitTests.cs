using System.Collections.Concurrent;
using System.Globalization;
using Skein.Jobs.Results;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Tests.Faults;

/// <summary>Every kind of fit is saved, resumed and recovered alike: plain, as folds, for a refit, and on a smaller team.</summary>
[Trait("Tier", "Full")]
public sealed class SupervisedFitTests : IDisposable
{
    private const int Steps = 12, EventStep = 4, SmallRows = 900, DividedRows = 54_000;

    // By the number of rows, which decides the data, and by the job without its paths.
    private static readonly Dictionary<(int Rows, string Job), (TrainSummary Summary, double[] Predictions)> Undisturbed = [];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-supervised-").FullName;

    public static MatrixTheoryData<string, string> Fits => new(["linear", "trees"], ["plain", "folds", "refit", "one fit worker"]);

    private string Data => Path.Combine(folder, "data.csv");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [MemberData(nameof(Fits))]
    public async Task An_elastic_job_that_loses_rank_0_predicts_like_an_undisturbed_one(string model, string kind) =>
        await LoseRankZeroAsync(CreateJob(model, kind, SmallRows));

    [Theory]
    [InlineData("linear")]
    [InlineData("trees", Traits = ["Duration", "Long"])]
    public async Task The_survivors_of_a_refit_on_all_ranks_resume_its_first_training(string model)
    {
        int steps = await LoseRankZeroAsync(CreateJob(model, "refit", DividedRows) with { FitWorkers = "3" });

        // The step in which rank 0 was lost may be known to it alone.
        Assert.InRange(steps, 2 * Steps, (2 * Steps) + 1);
    }

    [Theory]
    [MemberData(nameof(Fits))]
    public async Task A_job_that_gets_SIGTERM_resumes_to_the_undisturbed_model(string model, string kind)
    {
        JobSpec job = CreateJob(model, kind, SmallRows);
        long reached = 0;
        await using (var cluster = new ThreadCluster(job, workers: 2))
        {
            cluster.Logged = (_, line) =>
            {
                if (ProgressLine.Matches(line) && Interlocked.Increment(ref reached) == EventStep) cluster.Terminate();
            };
            Exception?[] ends = await cluster.RunAsync();
            Assert.All(ends, static end => Assert.True(IsSaved(end), $"{end}"));
        }

        List<string> lines = [];
        var runner = new JobRunner { Logger = new LineWatch(lines.Add), Verbose = true };
        TrainSummary resumed = (await runner.RunAsync(job with { Resume = true })).Summary!;

        await AssertUndisturbedAsync(job, resumed);
        Assert.DoesNotContain(lines, static line => line.StartsWith("no checkpoint to resume", StringComparison.Ordinal));
        int fits = 1 + (job.Folds ?? (job.Refit ? 1 : 0));
        Assert.InRange(lines.Count(ProgressLine.Matches), 0, (fits * Steps) - EventStep);
        string checkpoints = Path.Combine(job.RunDirectory!, "checkpoints");
        Assert.Empty(Directory.Exists(checkpoints) ? Directory.GetFileSystemEntries(checkpoints, "fold-*") : []);
    }

    [Theory]
    [InlineData("--refit", "true", "--compression", "topk:0.001")]
    [InlineData("--refit", "true", "--strategy", "local-sgd", Traits = ["Duration", "Long"])]
    [InlineData("--refit", "true", "--quantization-aware", "true")]
    [InlineData("--folds", "2", "--compression", "topk:0.001", Traits = ["Duration", "Long"])]
    [InlineData("--folds", "2", "--strategy", "local-sgd")]
    [InlineData("--folds", "2", "--quantization-aware", "true", Traits = ["Duration", "Long"])]
    public async Task The_score_comes_from_the_training_that_the_options_describe(string scoring, string count, string option, string value)
    {
        JobSpec job = CreateJob("mlp", "plain", SmallRows).With(scoring, count);

        double plain = await ScoreAsync(job with { RunDirectory = Path.Combine(folder, "plain") });
        double changed = await ScoreAsync(job.With(option, value));

        // The rounding of another team changes the seventh digit.
        Assert.NotEqual(plain, changed, 1e-5 * plain);

        static async Task<double> ScoreAsync(JobSpec spec)
        {
            await using var cluster = new ThreadCluster(spec, workers: 2);
            Assert.All(await cluster.RunAsync(), Assert.Null);
            return TrainSummary.Read(spec.RunDirectory!)!.TestLoss;
        }
    }

    [Theory]
    [InlineData("linear")]
    [InlineData("trees")]
    public async Task No_rank_succeeds_or_drops_its_state_before_the_model_is_stored(string model)
    {
        JobSpec job = CreateJob(model, "plain", SmallRows);
        await using (var cluster = new ThreadCluster(job, workers: 2))
        {
            cluster.Entering = (process, phase) =>
            {
                if (process == 0 && phase == JobPhase.Save) cluster.Kill(process);
            };
            Assert.IsType<Collectives.PeerLostException>((await cluster.RunAsync())[1]);
        }

        TrainSummary resumed = (await new JobRunner().RunAsync(job with { Resume = true })).Summary!;

        Assert.Equal(Steps, resumed.ResumedFromStep);
        await AssertUndisturbedAsync(job, resumed);
    }

    [Theory]
    [InlineData("linear")]
    [InlineData("trees")]
    public async Task A_new_worker_saves_the_state_that_it_has_received_while_it_still_reads(string model)
    {
        JobSpec job = CreateJob(model, "plain", SmallRows) with { MaxSteps = null, Elastic = "1:2" };
        job = model == "trees" ? job with { Trees = 100_000 } : job with { Epochs = 100_000 };
        using var reading = new ManualResetEventSlim();
        using var release = new ManualResetEventSlim();
        long trained;
        await using (var cluster = new ThreadCluster(job, workers: 1))
        {
            cluster.Stepped = (_, step) =>
            {
                if (step == EventStep) cluster.Join();
            };
            cluster.Entering = (process, phase) =>
            {
                if (cluster.Steps < EventStep || phase != JobPhase.Prepare) return;
                if (process == 1) reading.Set();
                (process == 0 ? reading : release).Wait(TestContext.Current.CancellationToken);
                if (process == 0) cluster.Terminate(spared: 0);
                cluster.Kill(process);
            };

            Task running = cluster.RunAsync();
            await Task.Run(() => reading.Wait(TestContext.Current.CancellationToken), TestContext.Current.CancellationToken);
            Exception? end = await cluster.EndOfAsync(1);
            release.Set();
            await running;
            trained = cluster.Steps;
            Assert.Equal(trained, Assert.IsType<StateSavedException>(end).Step);
        }

        JobSpec resuming = job with { Elastic = null, Resume = true, MaxSteps = trained + 1 };
        Assert.Equal(trained, (await new JobRunner().RunAsync(resuming)).Summary!.ResumedFromStep);
    }

    [Theory]
    [InlineData("linear", "plain")]
    [InlineData("trees", "plain")]
    [InlineData("trees", "refit")]
    public async Task A_cancellation_loses_no_step(string model, string kind)
    {
        using var stop = new CancellationTokenSource();
        ConcurrentQueue<string> lines = [];
        var watch = new LineWatch(line =>
        {
            lines.Enqueue(line);
            if (lines.Count(ProgressLine.Matches) == EventStep) stop.Cancel();
        });

        JobSpec job = CreateJob(model, kind, SmallRows);
        await new JobRunner { Logger = watch, Verbose = true }.RunAsync(job, stop.Token);
        int trained = lines.Count(ProgressLine.Matches);

        JobResult resumed = await new JobRunner { Logger = new LineWatch(lines.Enqueue) }.RunAsync(job);

        Assert.DoesNotContain(lines, static line => line.Contains(" lost", StringComparison.Ordinal));
        Assert.Contains(lines, line => line.EndsWith($"(step {trained})", StringComparison.Ordinal));
        await AssertUndisturbedAsync(job, resumed.Summary!);
    }

    [Fact]
    public async Task A_job_that_fails_in_its_folds_says_so_and_resumes_on_the_files_that_it_began_with()
    {
        JobSpec job = CreateJob("trees", "folds", SmallRows);
        string files = Directory.CreateDirectory(Path.Combine(folder, "files")).FullName;
        File.Copy(Data, Path.Combine(files, "monday.csv"));
        job = job with { Workload = files };
        await using (var cluster = new ThreadCluster(job, workers: 2))
        {
            ConcurrentQueue<string> lines = [];
            cluster.Logged = (process, line) =>
            {
                if (process == 1) lines.Enqueue(line);
                if (line.StartsWith("fold 1 of", StringComparison.Ordinal)) cluster.Kill(process);
            };
            await cluster.RunAsync();
            Assert.Contains(lines, static line => line.Contains("--resume", StringComparison.Ordinal));
        }

        File.WriteAllLines(Path.Combine(files, "tuesday.csv"), File.ReadLines(Data).Take(100));
        TrainSummary resumed = (await new JobRunner().RunAsync(job with { Resume = true })).Summary!;

        await AssertUndisturbedAsync(job with { Workload = Data }, resumed);
    }

    private static bool IsSaved(Exception? end) => end is StateSavedException or Training.TrainingCanceledException { SavedStep: not null };

    // Returns the number of steps that the job's ranks 0 have logged.
    private async Task<int> LoseRankZeroAsync(JobSpec job)
    {
        int steps = 0;
        await using (var cluster = new ThreadCluster(job with { Elastic = "1:3" }, workers: 3))
        {
            cluster.Logged = (process, line) =>
            {
                if (ProgressLine.Matches(line) && Interlocked.Increment(ref steps) == EventStep) cluster.Kill(process);
            };
            Exception?[] ends = await cluster.RunAsync();
            Assert.IsType<ThreadCluster.KilledException>(ends[0]);
            Assert.All(ends[1..], Assert.Null);
        }

        await AssertUndisturbedAsync(job, TrainSummary.Read(job.RunDirectory!)!);
        return steps;
    }

    private JobSpec CreateJob(string model, string kind, int rows)
    {
        var random = new Random(1);
        // Uniform integers from 0 would pass for times, and change the split.
        IEnumerable<string> lines = Enumerable.Range(0, rows).Select(_ => (A: random.Next(100_000), B: random.Next(100_000)))
            .Select(row => $"{row.A + 100_000},{row.B},{(row.A / 100) + (row.B % 500) + random.Next(50)}.5");
        File.WriteAllLines(Data, ["a,b,y", .. lines]);
        return new()
        {
            Workload = Data,
            Target = "y",
            Model = model,
            MaxSteps = Steps,
            TreeOptions = model == "trees" ? ["early_stopping_round=0"] : null,
            Folds = kind == "folds" ? 3 : null,
            Refit = kind == "refit",
            FitWorkers = kind == "one fit worker" ? "1" : null,
            RunDirectory = Path.Combine(folder, "run"),
        };
    }

    private async Task AssertUndisturbedAsync(JobSpec job, TrainSummary summary)
    {
        (TrainSummary expected, double[] predictions) = await TrainUndisturbedAsync(job);
        Assert.Equal(expected.Steps, summary.Steps);
        Assert.Equal(expected.TestLoss, summary.TestLoss, 1e-5 * expected.TestLoss);
        // The targets reach 1,500.
        Assert.Equal(predictions, await PredictAsync(job.RunDirectory!), static (one, other) => Math.Abs(one - other) < 0.015);
    }

    private async Task<(TrainSummary Summary, double[] Predictions)> TrainUndisturbedAsync(JobSpec job)
    {
        (int, string) key = (File.ReadLines(Data).Count(), (job with { Workload = null, RunDirectory = null }).ToJson());
        if (Undisturbed.TryGetValue(key, out (TrainSummary, double[]) known)) return known;
        string run = Path.Combine(folder, "undisturbed");
        TrainSummary summary = (await new JobRunner().RunAsync(job with { RunDirectory = run })).Summary!;
        return Undisturbed[key] = (summary, await PredictAsync(run));
    }

    private async Task<double[]> PredictAsync(string run)
    {
        string rows = Path.Combine(folder, "rows.csv"), output = Path.Combine(run, "predictions.csv");
        File.WriteAllLines(rows, File.ReadLines(Data).Take(50));
        Assert.Equal(0, (await InProcess.RunAsync("predict", run, rows, "--output", output)).Item1);
        string[][] table = [.. File.ReadLines(output).Select(static line => line.Split(','))];
        int column = Array.IndexOf(table[0], "prediction");
        return [.. table[1..].Select(row => double.Parse(row[column], CultureInfo.InvariantCulture))];
    }
}
