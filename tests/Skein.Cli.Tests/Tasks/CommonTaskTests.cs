using System.Globalization;
using System.Text.Json;
using Skein.Cli.Observability;
using Skein.Cli.Tests.Faults;
using Skein.Collectives;
using Skein.Data.Prediction;
using Skein.Hosting.Observability;
using Skein.Jobs.Planning;
using Skein.Jobs.Resolving;
using Skein.Jobs.Results;
using Skein.Jobs.Strategies;
using Skein.TestKit;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads.Trained;

namespace Skein.Cli.Tests;

/// <summary>The checks that run on every registered task.</summary>
[Trait("Tier", "Full")]
public sealed class CommonTaskTests(CommonTaskTests.Runs runs) : IClassFixture<CommonTaskTests.Runs>
{
    public static TheoryData<string> Registered
    {
        get
        {
            NewTaskTests.Register();
            return [.. TaskRegistry.All.Select(static task => task.GetType().Name)];
        }
    }

    public static TheoryData<string> Subject(string check) =>
    [
        .. from task in Registered
           where TaskSamples.All.GetValueOrDefault(task.Data)?.Exemptions.ContainsKey(Enum.Parse<TaskCheck>(check)) != true
           select task.Data,
    ];

    /// <summary>Starting a process costs more than these jobs, so plain CI does it for one task and leaves the others to threads.</summary>
    public static IEnumerable<TheoryDataRow<string>> Launched(string check, string plainTask) =>
        Subject(check).Select(task => task.Data == plainTask ? task : task.WithTrait("Duration", "Long"));

    /// <summary>Plain CI takes one pair that trains and one that is refused.</summary>
    public static IEnumerable<TheoryDataRow<string, string>> WithStrategies =>
        from task in Registered
        from strategy in StrategyTable.All.Except([SingleTraining.Kind, StrategyTable.FederatedKind])
        let row = new TheoryDataRow<string, string>(task.Data, strategy.Name)
        select (task.Data, strategy.Name) is ("TableNetworkTask", "tensor") or ("AnomalyTask", "pipeline")
            ? row
            : row.WithTrait("Duration", "Long");

    [Theory]
    [MemberData(nameof(WithStrategies))]
    public async Task A_strategy_trains_the_task_or_refuses_it_before_any_work(string task, string strategy)
    {
        TaskSample sample = TaskSamples.All[task];
        string data = sample.Write(Directory.CreateDirectory(runs.PathOf(task, strategy)).FullName);
        JobSpec job = sample.Job with { Workload = data, Strategy = strategy, RunDirectory = runs.PathOf(task, $"{strategy}-run") };
        if (strategy == MeshTraining.Mesh) job = job with { Mesh = "pp=2,tp=2" };

        string? refusal = await ModelStrategyTests.TrainOrRefuseAsync(job, workers: strategy == MeshTraining.Mesh ? 4 : 2);

        bool isNetwork = JobResolver.Validate(sample.Job with { Workload = data }).Network is not null;
        bool isDivisible = task is "TableNetworkTask" or "TextClassificationTask" or "PretrainingTask" or "LanguageModelTask"
            or "LanguageFineTuningTask";
        bool dividesModel = strategy is "pipeline" or "tensor" or "mesh";
        bool mayRefuse = isNetwork ? dividesModel && !isDivisible : strategy != "ddp";
        Assert.True(refusal is null || mayRefuse, refusal);
    }

    [Theory]
    [MemberData(nameof(Registered))]
    public async Task The_task_has_a_sample_that_it_trains(string task)
    {
        Assert.True(TaskSamples.All.ContainsKey(task), $"add a sample of {task} to {nameof(TaskSamples)}");
        (_, TrainSummary run) = await runs.OfAsync(task);
        Assert.Equal(task, TaskRegistry.Of(Workloads.ModelFolder.Describe(run.RunDirectory)).GetType().Name);
        Assert.Equal(TaskSamples.All[task].Steps, run.LossHistory.Count);
    }

    [Theory]
    [MemberData(nameof(Registered))]
    public async Task The_summary_has_a_table_and_a_next_step_within_100_columns(string task)
    {
        (JobSpec job, TrainSummary run) = await runs.OfAsync(task);
        run = run with { RunDirectory = Path.Combine("runs", "language-model-20300101-120000") };

        string text = SummaryText.WriteForCommand(run, job with { Workload = "data.csv", RunDirectory = null });

        Assert.Matches(@"^Trained a model(.|\n)*\n\n.*(held-out|test) .* model(.|\n)*\nThe model is in .*\nNext: skein ", text);
        // A command for Windows stays on one line.
        IEnumerable<string> lines = text.Split('\n').SkipLast(OperatingSystem.IsWindows() ? 1 : 0);
        Assert.All(lines, static line => Assert.InRange(line.Length, 0, 100));
    }

    [Theory]
    [MemberData(nameof(Subject), nameof(TaskCheck.WorkersAgree))]
    public async Task One_and_three_workers_agree(string task)
    {
        (JobSpec job, TrainSummary one) = await runs.OfAsync(task);

        TrainSummary three = await ThreadCluster.TrainAsync(job with { RunDirectory = runs.PathOf(task, "threads") }, workers: 3);

        AssertAgree(one, three);
    }

    [Theory]
    [MemberData(nameof(Launched), nameof(TaskCheck.WorkersAgree), "ImageClassificationTask")]
    public async Task One_and_three_processes_agree(string task)
    {
        (JobSpec job, TrainSummary one) = await runs.OfAsync(task);

        TrainSummary three = await NewTaskTests.TrainAsync(job with { Workers = 3, RunDirectory = runs.PathOf(task, "three") });

        AssertAgree(one, three);
    }

    [Theory]
    [MemberData(nameof(Registered))]
    public async Task The_task_finds_a_planted_signal(string task)
    {
        (TrainSummary run, _) = await runs.TrainWholeAsync(task);

        (double model, double baseline) = TaskSamples.All[task].Errors(run);
        Assert.True(model < 0.8 * baseline, $"the error is {model}, and the baseline's is {baseline}");
    }

    [Theory]
    [MemberData(nameof(Registered))]
    [Trait("Duration", "Long")]
    public async Task Progress_counts_the_steps_that_the_task_takes(string task)
    {
        (TrainSummary run, List<JobProgress> reports) = await runs.TrainWholeAsync(task);
        var state = RunState.Read(run.RunDirectory);
        JobProgress last = reports[^1];

        Assert.Equal(Enumerable.Range(1, (int)run.Steps), reports.Select(static report => (int)report.Step));
        if (state.Plan.StopsEarly) Assert.InRange(run.Steps, 1, state.Steps!.Value);
        else Assert.Equal(run.Steps, state.Steps);
        Assert.Contains(state.StepName, run.StepUnit ?? "steps", StringComparison.Ordinal);
        Assert.Equal(run.StepUnit is null, state.Epoch <= state.Epochs);
        Assert.Equal(run.Candidates?.Select(static candidate => candidate.Model), state.Plan.Candidates);
        Assert.Equal((state.Step, state.Steps, state.StepName), (last.Step, last.Steps, last.StepName));
        Assert.StartsWith($"{last with { Loss = double.NaN }}", RunTable.Line(state), StringComparison.Ordinal);
    }

    [Theory]
    [MemberData(nameof(Subject), nameof(TaskCheck.KilledRunResumes))]
    public async Task A_killed_run_resumes_to_the_same_model(string task)
    {
        (JobSpec job, TrainSummary whole) = await runs.OfAsync(task);
        job = job with { RunDirectory = runs.PathOf(task, "killed-thread"), CheckpointEvery = 2, CheckpointSync = true };
        await using (var cluster = new ThreadCluster(job, workers: 1))
        {
            cluster.Stepped = (worker, step) =>
            {
                if (step == 3) cluster.Kill(worker);
            };
            Assert.IsType<ThreadCluster.KilledException>(Assert.Single(await cluster.RunAsync()));
        }

        TrainSummary resumed = await NewTaskTests.TrainAsync(job with { Resume = true });

        Assert.Equal((2, whole.ParameterChecksum), (resumed.ResumedFromStep, resumed.ParameterChecksum));
    }

    [Theory]
    [MemberData(nameof(Launched), nameof(TaskCheck.KilledRunResumes), "PretrainingTask")]
    public async Task A_killed_process_resumes_to_the_same_model(string task)
    {
        (JobSpec job, _) = await runs.OfAsync(task);
        JobResult whole = await RunInNewProcessAsync(job with { RunDirectory = runs.PathOf(task, "undisturbed") });
        job = job with { RunDirectory = runs.PathOf(task, "killed"), CheckpointEvery = 2, CheckpointSync = true };

        JobResult killed =
            await NewTaskTests.Runner.RunAsync(job with { Chaos = "kill:rank=0,step=4" }, TestContext.Current.CancellationToken);
        JobResult resumed = await RunInNewProcessAsync(job with { Resume = true });

        Assert.Equal((0, 1, 0), (whole.ExitCode, killed.ExitCode, resumed.ExitCode));
        Assert.Equal((2, whole.Summary!.ParameterChecksum), (resumed.Summary!.ResumedFromStep, resumed.Summary.ParameterChecksum));

        // On some processors, Skein's own processes multiply with oneDNN, which rounds differently from this process's MKL.
        static Task<JobResult> RunInNewProcessAsync(JobSpec job) =>
            NewTaskTests.Runner.RunIsolatedAsync(job, cancellationToken: TestContext.Current.CancellationToken);
    }

    // LaunchedMapTests does the same for a map, whose process exits.
    [Theory]
    [MemberData(nameof(Subject), nameof(TaskCheck.KilledRunResumes))]
    public async Task A_run_saves_on_SIGTERM_and_resumes_to_the_same_model(string task)
    {
        (JobSpec job, TrainSummary whole) = await runs.OfAsync(task);
        job = job with { RunDirectory = runs.PathOf(task, "terminated") };
        Exception? end;
        await using (var cluster = new ThreadCluster(job, workers: 1))
        {
            cluster.Stepped = (_, _) => cluster.Terminate();
            end = Assert.Single(await cluster.RunAsync());
        }

        TrainSummary resumed = await NewTaskTests.TrainAsync(job with { Resume = true });

        long? saved = (end as StateSavedException)?.Step ?? Assert.IsType<TrainingCanceledException>(end).SavedStep;
        Assert.InRange(saved ?? 0, 1, whole.Steps - 1);
        Assert.Equal(saved, resumed.ResumedFromStep);
        Assert.Equal(whole.ParameterChecksum, resumed.ParameterChecksum);
    }

    [Theory]
    [MemberData(nameof(Registered))]
    public async Task A_networks_last_checkpoint_is_its_model_and_a_learners_is_refused(string task)
    {
        (JobSpec job, TrainSummary first) = await runs.OfAsync(task);
        bool isLearner = TaskRegistry.Of(Workloads.ModelFolder.Describe(first.RunDirectory)).Traits.Learner is not null;
        if (isLearner) job = job with { MaxSteps = 1 };
        TrainSummary run = await NewTaskTests.TrainAsync(job with { RunDirectory = runs.PathOf(task, "saved"), CheckpointEvery = 1 });
        string checkpoint = runs.PathOf(task, "moved");
        Directory.Move(Directory.GetDirectories(Path.Combine(run.RunDirectory, "checkpoints"), "step-*").Max()!, checkpoint);
        if (isLearner)
        {
            await InProcess.RefusesAsync("…moved does not describe its model…", "evaluate", checkpoint, job.Workload!);
            return;
        }

        CheckpointModelTests.AssertSameModel(run.RunDirectory, checkpoint);
        if (run.Task == Workloads.ModelTasks.LanguageModel)
        {
            Assert.Equal(await GenerateAsync(run.RunDirectory), await GenerateAsync(checkpoint));
        }
        else
        {
            await PredictAsync(task, checkpoint, job.Workload!);
        }
    }

    [Theory]
    [MemberData(nameof(Registered))]
    public async Task Evaluating_the_training_data_warns_or_scores_only_its_held_out_rows(string task)
    {
        (JobSpec job, TrainSummary run) = await runs.OfAsync(task);

        JsonElement score = await NewTaskTests.JsonAsync("evaluate", run.RunDirectory, job.Workload!);

        bool scoresHeldOut = ScoresOnlyHeldOutRows(task);
        Assert.Equal(!scoresHeldOut, OverlapTests.ListCodes(score).Contains("already-trained"));
        if (scoresHeldOut) Assert.Equal(run.TestRows, score.GetProperty("rows").GetInt64());
    }

    [Theory]
    [MemberData(nameof(Registered))]
    public async Task Evaluating_a_copy_of_the_training_data_warns_or_says_that_no_record_tells(string task)
    {
        (_, TrainSummary run) = await runs.OfAsync(task);
        string copy = TaskSamples.All[task].Write(Directory.CreateDirectory(runs.PathOf(task, "same")).FullName);

        JsonElement score = await NewTaskTests.JsonAsync("evaluate", run.RunDirectory, copy);

        bool scoresHeldOut = ScoresOnlyHeldOutRows(task);
        string notices = score.GetProperty("notices").GetRawText();
        Assert.Equal(!scoresHeldOut, notices.Contains("metrics are too good", StringComparison.Ordinal));
    }

    [Theory]
    [MemberData(nameof(Registered))]
    [Trait("Duration", "Long")]
    public async Task The_validation_split_applies_beside_test_data(string task)
    {
        (JobSpec job, _) = await runs.OfAsync(task);
        string copy = TaskSamples.All[task].Write(Directory.CreateDirectory(runs.PathOf(task, "copy")).FullName);
        if (task == "ForecastTask") File.WriteAllLines(copy, ForecastTests.Sales(shops: 3, days: 120).Where(IsLater));
        if (task == "RecommendTask") File.WriteAllText(copy, File.ReadAllText(copy).Replace("u1,", "u2,", StringComparison.Ordinal));
        // By default, pretraining validates on less than either share of this text.
        IEnumerable<string> lines = Enumerable.Range(0, 9000).Select(static line => $"text {line}");
        if (task == "PretrainingTask") job = job with { Workload = TaskSamples.Lines(runs.PathOf(task, ""), "long.txt", lines) };
        job = job with { TestData = copy, MaxSteps = 1 };

        TrainSummary less = await NewTaskTests.TrainAsync(job with { ValidationSplit = 0.2, RunDirectory = runs.PathOf(task, "20") });
        TrainSummary more = await NewTaskTests.TrainAsync(job with { ValidationSplit = 0.4, RunDirectory = runs.PathOf(task, "40") });

        Assert.Equal(("file", less.TestRows), (more.Validation?.Kind ?? "file", more.TestRows));
        bool isNoted = more.Notices!.Any(static notice => notice.Text.Contains("holds nothing out", StringComparison.Ordinal));
        Assert.Equal(task == "RecommendTask", isNoted);
        Assert.Equal(isNoted, less.ParameterChecksum == more.ParameterChecksum);

        bool IsLater(string line, int at) => at == 0 || string.CompareOrdinal(line.Split(',')[1], LastDay()) > 0;
        string LastDay() => File.ReadLines(job.Workload!).Skip(1).Max(static line => line.Split(',')[1])!;
    }

    [Theory]
    [MemberData(nameof(Subject), nameof(TaskCheck.ConfigRepeats))]
    public async Task The_recorded_job_repeats_the_run(string task)
    {
        (_, TrainSummary run) = await runs.OfAsync(task);
        JsonElement again = await NewTaskTests.JsonAsync(
            "train", "--config", Path.Combine(run.RunDirectory, "job.json"), "--run-dir", runs.PathOf(task, "again"));
        Assert.Equal(run.ParameterChecksum, again.GetProperty("parameter_checksum").GetString());
    }

    [Theory]
    [MemberData(nameof(Registered))]
    [Trait("Duration", "Long")]
    public async Task The_planned_command_repeats_the_run(string task)
    {
        (JobSpec job, TrainSummary run) = await runs.OfAsync(task);
        string config = runs.PathOf(task, "recipe.json");
        new JobSpec { Resolved = job.Resolved }.Save(config);
        JsonElement planned = await NewTaskTests.JsonAsync(
            [.. ResolvedJobTests.Plan(job), "--config", config, "--run-dir", runs.PathOf(task, "planned")]);
        Assert.Equal(run.ParameterChecksum, planned.GetProperty("parameter_checksum").GetString());
    }

    [Theory]
    [MemberData(nameof(Registered))]
    public async Task The_options_of_a_networks_plan_repeat_the_run(string task)
    {
        (JobSpec job, TrainSummary run) = await runs.OfAsync(task);
        Assert.Equal(JobResolver.Validate(job).Network is null, run.TrainingPlan is null);
        if (run.TrainingPlan is null) return;
        job = PlanArgumentTests.Add(job, new JobPlanner(job).TrainingPlan!.Arguments);

        TrainSummary again = await NewTaskTests.TrainAsync(job with { RunDirectory = runs.PathOf(task, "options") });

        Assert.Equal(run.ParameterChecksum, again.ParameterChecksum);
        Assert.Equal("option", again.TrainingPlan!.Sources["learning_rate"]);
    }

    [Theory]
    [MemberData(nameof(Subject), nameof(TaskCheck.FolderStandsAlone))]
    public async Task A_copy_of_the_model_folder_gives_the_same_output(string task)
    {
        (JobSpec job, TrainSummary run) = await runs.OfAsync(task);
        string copy = Directory.CreateDirectory(runs.PathOf(task, "copy")).FullName;
        foreach (string file in Directory.GetFiles(run.ModelDirectory!)) File.Copy(file, Path.Combine(copy, Path.GetFileName(file)));

        Assert.Equal(await OutputAsync(run.RunDirectory), await OutputAsync(copy));

        async Task<string[]> OutputAsync(string model) => run.Task == Workloads.ModelTasks.LanguageModel
            ? [await GenerateAsync(model)]
            : await PredictAsync(task, model, job.Workload!);
    }

    [Theory]
    [MemberData(nameof(Subject), nameof(TaskCheck.ExportPredictsAlike))]
    [Trait("Platform", "x64")]
    public async Task The_export_predicts_like_the_model_and_is_measured_on_the_runs_test_rows(string task)
    {
        (JobSpec job, TrainSummary run) = await runs.OfAsync(task);
        string onnx = runs.PathOf(task, "model.onnx");
        JsonElement exported = await NewTaskTests.JsonAsync("export", run.RunDirectory, "--output", onnx);

        Assert.Equal(run.TestRows, exported.GetProperty("rows").GetInt64());
        JsonElement metrics = exported.GetProperty("metrics").GetProperty("original");
        Assert.All(run.TestMetrics!, metric => Assert.Equal(metric.Value, metrics.GetProperty(metric.Key).GetDouble(), 1e-6));
        Assert.Equal(await PredictAsync(task, run.RunDirectory, job.Workload!), await PredictAsync(task, onnx, job.Workload!), AreAlike);
    }

    [Theory]
    [MemberData(nameof(Subject), nameof(TaskCheck.ExportPredictsAlike))]
    public async Task Three_ranks_predict_and_score_like_one_process(string task)
    {
        (JobSpec job, TrainSummary run) = await runs.OfAsync(task);
        (string data, string file, string parts) = (job.Workload!, NameOutput(task, "one"), NameOutput(task, "parts"));
        using Predictor alone = Workloads.TrainedModel.LoadPredictor(run.RunDirectory);
        (long rows, TaskScore score) = (alone.Predict(data, file), alone.Score(data));

        Ranks.Run(3, TransportKind.Tcp, group =>
        {
            using Predictor own = Workloads.TrainedModel.LoadPredictor(run.RunDirectory);
            Assert.Equal(rows, group.Predict(own, data, parts));
            TaskScore merged = group.Score(own, data);
            Assert.Equal(score.Rows, merged.Rows);
            Assert.All(score.Metrics, metric => Assert.Equal(metric.Value, merged.Metrics[metric.Key], 1e-6));
        });

        if (Directory.Exists(file))
        {
            Assert.Equal(ReadFiles(file), ReadFiles(parts));
            return;
        }

        string[][] lines = [.. Directory.GetFiles(parts).Order().Select(static part => File.ReadAllLines(part)[1..])];
        // A network's rounding depends on the size and the padding of a batch.
        Assert.Equal(
            File.ReadLines(file).Skip(1).SelectMany(static line => line.Split(',')),
            lines.SelectMany(static part => part).SelectMany(static line => line.Split(',')), AreAlike);
        // Ranks take whole batches of images, and these are one batch.
        if (task != "ImageClassificationTask") Assert.All(lines, part => Assert.InRange(part.Length, 0, rows - 1));
    }

    [Theory]
    [MemberData(nameof(Subject), nameof(TaskCheck.Retrains))]
    public async Task Retraining_starts_from_the_model_and_measures_it(string task)
    {
        (JobSpec job, TrainSummary run) = await runs.OfAsync(task);
        Workloads.ModelDescription before = Workloads.ModelFolder.Describe(run.RunDirectory);
        bool takesGradientSteps = TaskRegistry.Of(before).Traits.Learner is null;

        // The same seed holds out the same rows.
        TrainSummary again = await NewTaskTests.TrainAsync(new()
        {
            Workload = job.Workload,
            InitFrom = run.RunDirectory,
            Seed = job.Seed,
            MaxSteps = 1,
            LearningRate = takesGradientSteps ? 1e-12 : null,
            RunDirectory = runs.PathOf(task, "retrained"),
        });

        IReadOnlyDictionary<string, double> expected = run.TestMetrics ?? new Dictionary<string, double> { ["loss"] = run.TestLoss };
        Assert.All(expected, metric => AssertHas(again.InitialMetrics!, metric));
        Assert.Equal(before.DigestPreprocessing(), Workloads.ModelFolder.Describe(again.RunDirectory).DigestPreprocessing());
        if (takesGradientSteps) Assert.Equal(run.TestLoss, again.TestLoss, 1e-5);
    }

    private static bool ScoresOnlyHeldOutRows(string task) => task is "ForecastTask" or "RecommendTask" or "TableNetworkTask" or "TreeTask"
        or "AutoTask" or "ImageClassificationTask" or "SquaresTask" or "ClassMeansTask";

    private static void AssertAgree(TrainSummary one, TrainSummary three)
    {
        Assert.Equal(3, three.Workers);
        Assert.Equal(one.LossHistory, three.LossHistory, static (a, b) => Math.Abs(a - b) <= 1e-4 * Math.Abs(a));
        if (double.IsFinite(one.TestLoss)) Assert.Equal(one.TestLoss, three.TestLoss, 1e-4 * Math.Abs(one.TestLoss));
        Assert.Equal(one.TestRows, three.TestRows);
        Assert.All(one.TestMetrics?.ToArray() ?? [], metric => AssertHas(three.TestMetrics!, metric));
    }

    // A perplexity is the exponential of a loss, so the loss's absolute error is its relative one.
    private static void AssertHas(IReadOnlyDictionary<string, double> metrics, KeyValuePair<string, double> expected) =>
        Assert.Equal(expected.Value, metrics[expected.Key], 1e-5 * (expected.Key == "perplexity" ? expected.Value : 1));

    private static async Task<string> GenerateAsync(string model) =>
        $"{(await NewTaskTests.JsonAsync("generate", model, "--prompt", "the", "--tokens", "6")).GetProperty("texts")}";

    private static bool AreAlike(string a, string b) => a == b || Math.Abs(NumberIn(a) - NumberIn(b)) < 1e-4;

    private static double NumberIn(string cell) =>
        double.TryParse(cell, CultureInfo.InvariantCulture, out double number) ? number : double.NaN;

    private static string[] ReadFiles(string folder) =>
        [.. Directory.GetFiles(folder, "*", SearchOption.AllDirectories).Order().Select(File.ReadAllBytes).Select(Convert.ToHexString)];

    private string NameOutput(string task, string stem) =>
        runs.PathOf(task, stem + Path.GetExtension(TaskRegistry.All.First(one => one.GetType().Name == task).Traits.SuggestedOutput));

    private async Task<string[]> PredictAsync(string task, string model, string data)
    {
        string output = NameOutput(task, "predictions");
        JsonElement result = await NewTaskTests.JsonAsync("predict", model, data, "--output", output);
        Assert.True(result.GetProperty("rows").GetInt32() > 0);
        return Directory.Exists(output) ? ReadFiles(output) : [.. File.ReadLines(output).SelectMany(static line => line.Split(','))];
    }

    /// <summary>Each task's data and its uninterrupted run on one worker.</summary>
    public sealed class Runs : IDisposable
    {
        private readonly string folder = Directory.CreateTempSubdirectory("skein-tasks-").FullName;
        private readonly Dictionary<string, (JobSpec, TrainSummary)> finished = [];
        private readonly Dictionary<string, (TrainSummary, List<JobProgress>)> whole = [];

        public string PathOf(string task, string name) => Path.Combine(folder, task, name);

        public async Task<(JobSpec Job, TrainSummary Summary)> OfAsync(string task)
        {
            if (finished.TryGetValue(task, out (JobSpec, TrainSummary) known)) return known;
            TaskSample sample = TaskSamples.All[task];
            string data = sample.Write(Directory.CreateDirectory(PathOf(task, "")).FullName);
            JobSpec job = sample.Job with { Workload = data, MaxSteps = sample.Steps, Seed = 3, RunDirectory = PathOf(task, "run") };
            job = job with { Resolved = sample.ShortRecipe };
            return finished[task] = (job, await NewTaskTests.TrainAsync(job));
        }

        /// <summary>Returns a run without a limit on its steps.</summary>
        public async Task<(TrainSummary Summary, List<JobProgress> Reports)> TrainWholeAsync(string task)
        {
            if (whole.TryGetValue(task, out (TrainSummary, List<JobProgress>) known)) return known;
            (JobSpec job, _) = await OfAsync(task);
            (int? epochs, double? rate) = TaskSamples.All[task].Training;
            job = job with { MaxSteps = null, Resolved = null, Epochs = epochs, LearningRate = rate, RunDirectory = PathOf(task, "whole") };
            var reports = new ProgressList();
            JobResult result = await (NewTaskTests.Runner with { Progress = reports }).RunAsync(job, TestContext.Current.CancellationToken);
            return whole[task] = (result.Summary!, reports);
        }

        public void Dispose() => Directory.Delete(folder, recursive: true);
    }

    private sealed class ProgressList : List<JobProgress>, IProgress<JobProgress>
    {
        public void Report(JobProgress value) => Add(value);
    }
}
