using System.Text.Json;
using Skein.Cli.Tests.Faults;
using Skein.TestKit;
using Skein.Training;

namespace Skein.Cli.Tests;

/// <summary>A fine-tuned language model beside its base model: the baseline, the validation and the step that is saved.</summary>
[Trait("Tier", "Full")]
public sealed class FineTuneOutcomeTests : IDisposable
{
    private static readonly string Base = Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained/fixtures/llama2");

    private readonly string folder = Directory.CreateTempSubdirectory("skein-outcome-").FullName;
    private int runs;

    // Random words: a model first learns their frequencies, and then the training rows by heart.
    private JobSpec Overfitting => new()
    {
        Workload = WriteTexts("train.jsonl", rows: 20, seed: 1),
        TestData = WriteTexts("test.jsonl", rows: 6, seed: 2),
        Model = Base,
        Epochs = 12,
        BatchSize = 6,
        LearningRate = 0.03,
    };

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task The_best_step_is_saved_and_compared_with_the_base_on_rows_that_chose_nothing()
    {
        JobSpec job = Overfitting;
        TrainSummary run = await TrainAsync(job);
        TrainSummary shorter = await TrainAsync(job with { MaxSteps = run.BestStep, TestData = WriteTexts("other.jsonl", 3, seed: 3) });

        Assert.InRange(run.BestStep!.Value, 1, run.Steps - 1);
        Assert.Equal(run.BestStep, (long)ReadCurve(run).MinBy(static point => point[1])![0]);
        Assert.Equal(shorter.ParameterChecksum, run.ParameterChecksum);
        Assert.Equal(await EvaluateAsync(Base, job.TestData!), run.BaselineLoss!.Value, 1e-5);
        Assert.Equal(await EvaluateAsync(run.RunDirectory, job.TestData!), run.TestLoss, 1e-5);
        Assert.True(run.Improved);
        Assert.Empty(run.Warnings!);
        MessageAssert.Names($"the base model…step {run.BestStep} of {run.Steps}…beats the baseline", run.ForPeople().Replace('\n', ' '));
    }

    [Theory]
    [InlineData(null)]
    [InlineData(2)]
    public async Task The_base_is_saved_if_training_only_harms_it(int? lora)
    {
        JobSpec job = Overfitting with { LearningRate = 30, Lora = lora, Epochs = 2 };
        TrainSummary run = await TrainAsync(job);

        Assert.Equal((0, false), (run.BestStep, run.Improved));
        Assert.Equal(await EvaluateAsync(Base, job.TestData!), await EvaluateAsync(run.RunDirectory, job.TestData!), 1e-6);
        Notice warning = Assert.Single(run.Notices, static notice => notice.Code == "worse-than-baseline");
        MessageAssert.Names("did not improve…--learning-rate below 30", warning.Text);
    }

    [Fact]
    public async Task A_file_that_is_too_small_to_validate_on_keeps_its_last_step_with_a_warning()
    {
        TrainSummary run = await TrainAsync(Overfitting with { Workload = WriteTexts("few.jsonl", 4, 1), LearningRate = 30, Epochs = 2 });

        Assert.Equal((null, false), (run.BestStep, run.Improved));
        Assert.Contains(run.Notices, static notice => notice.Text.Contains("too small to validate", StringComparison.Ordinal));
        MessageAssert.Names("worse than the base model…--epochs", Assert.Single(run.Warnings!));
    }

    [Fact]
    public async Task A_run_that_ends_between_validations_keeps_its_progress_and_resumes_as_if_it_had_not()
    {
        JobSpec job = Overfitting with { Epochs = 2 };
        TrainSummary whole = await TrainAsync(job);
        TrainSummary first = await TrainAsync(job with { MaxSteps = 2, CheckpointEvery = 2 });
        TrainSummary resumed = await TrainAsync(job with { Resume = true, RunDirectory = first.RunDirectory });

        Assert.Equal(2, first.BestStep);
        Assert.Equal((whole.ParameterChecksum, whole.BaselineLoss), (resumed.ParameterChecksum, resumed.BaselineLoss));
        Assert.Equal(whole.TaskCharts!.ToJsonString(), resumed.TaskCharts!.ToJsonString());
    }

    [Fact]
    public async Task A_run_that_resumes_with_other_test_data_reports_no_baseline()
    {
        JobSpec job = Overfitting with { Epochs = 1 };
        TrainSummary first = await TrainAsync(job with { MaxSteps = 2, CheckpointEvery = 2 });
        job = job with { TestData = WriteTexts("other.jsonl", 3, seed: 3), Resume = true, RunDirectory = first.RunDirectory };
        TrainSummary resumed = await TrainAsync(job);

        Assert.Null(resumed.BaselineLoss);
        Assert.Contains(resumed.Notices, static notice => notice.Text.Contains("other test data", StringComparison.Ordinal));
    }

    [Fact]
    public async Task Retraining_is_compared_with_the_initial_model()
    {
        JobSpec job = Overfitting with { Epochs = 2, Lora = 2 };
        TrainSummary first = await TrainAsync(job);
        TrainSummary second = await TrainAsync(job with { Model = null, Lora = null, InitFrom = first.RunDirectory, LearningRate = 30 });

        Assert.Equal(first.TestLoss, second.BaselineLoss!.Value, 1e-5);
        Assert.Equal(first.TestLoss, await EvaluateAsync(second.RunDirectory, job.TestData!), 1e-5);
        Assert.Equal(["worse-than-initial"], second.Notices.Select(static notice => notice.Code).Where(IsWorse));

        static bool IsWorse(string code) => code.StartsWith("worse", StringComparison.Ordinal);
    }

    [Fact]
    public async Task The_sample_answers_are_those_of_the_base_and_of_the_saved_model()
    {
        string test = Path.Combine(folder, "pair.jsonl");
        await File.WriteAllTextAsync(test, """{"prompt": "the lazy", "completion": " dog jumps"}""");
        TrainSummary run = await TrainAsync(Overfitting with { TestData = test, Epochs = 2, ActivationCheckpointing = true });

        Dictionary<string, string> expected = new()
        {
            ["prompt"] = "the lazy",
            ["expected"] = " dog jumps",
            ["before"] = await GenerateAsync(Base),
            ["after"] = await GenerateAsync(run.RunDirectory),
        };
        Assert.Equal([expected], run.TaskCharts!["fine_tuning"]!["answers"].Deserialize<Dictionary<string, string>[]>()!);

        static async Task<string> GenerateAsync(string model) =>
            (await NewTaskTests.JsonAsync("generate", model, "--prompt", "the lazy", "--tokens", "32", "--temperature", "0"))
                .GetProperty("text").GetString()!;
    }

    [Theory]
    [InlineData("ddp", null)]
    [InlineData("sharded", null)]
    [InlineData("pipeline", 2)]
    [InlineData("tensor", null)]
    public async Task Two_workers_choose_and_report_what_one_does(string strategy, int? lora)
    {
        JobSpec job = Overfitting with { Lora = lora, Epochs = 6, LearningRate = lora is null ? 0.03 : 0.1 };
        TrainSummary alone = await TrainAsync(job);
        job = job with { Strategy = strategy, Workers = 2, RunDirectory = Path.Combine(folder, "together") };

        await using (var cluster = new ThreadCluster(job, workers: 2)) Assert.Equal([null, null], await cluster.RunAsync());

        TrainSummary together = TrainSummary.Read(job.RunDirectory)!;
        Assert.Equal(alone.BestStep, together.BestStep);
        Assert.Equal(alone.BaselineLoss!.Value, together.BaselineLoss!.Value, 1e-4);
        Assert.Equal(alone.TestLoss, together.TestLoss, 1e-3);
        Assert.Equal(together.TestLoss, await EvaluateAsync(job.RunDirectory, job.TestData!), 1e-4);
    }

    [Fact]
    public async Task The_baseline_and_the_best_state_survive_the_loss_of_the_first_worker()
    {
        JobSpec job = Overfitting with { LearningRate = 30, Epochs = 2, Elastic = "1:2", RunDirectory = Path.Combine(folder, "run") };
        await using (var cluster = new ThreadCluster(job, workers: 2))
        {
            cluster.Stepped = (process, step) =>
            {
                if (process == 0 && step == 4) cluster.Kill(process);
            };
            Assert.Null((await cluster.RunAsync())[1]);
        }

        TrainSummary run = TrainSummary.Read(job.RunDirectory)!;
        double expected = await EvaluateAsync(Base, job.TestData!);
        Assert.Equal((1, 0), (run.MembersLost, run.BestStep));
        Assert.Equal(expected, run.BaselineLoss!.Value, 1e-5);
        Assert.Equal(expected, await EvaluateAsync(job.RunDirectory, job.TestData!), 1e-6);
        Assert.Equal(3, run.TaskCharts!["fine_tuning"]!["answers"]!.AsArray().Count);
    }

    [Theory]
    [InlineData(0)]
    [InlineData(2)]
    public async Task SIGTERM_during_the_first_or_the_last_evaluation_saves_the_run(int signalStep)
    {
        JobSpec job = Overfitting with { MaxSteps = 2 };
        TrainSummary whole = await TrainAsync(job);
        job = job with { RunDirectory = Path.Combine(folder, "run") };
        await using (var cluster = new ThreadCluster(job, workers: 2))
        {
            cluster.Entering = (_, phase) => TerminateIf(phase == JobPhase.Fit && signalStep == 0);
            cluster.Stepped = (_, step) => TerminateIf(step == signalStep);
            Assert.All(await cluster.RunAsync(), static end => Assert.IsType<TrainingCanceledException>(end));

            void TerminateIf(bool isDue)
            {
                if (isDue) cluster.Terminate();
            }
        }

        TrainSummary resumed = await TrainAsync(job with { Resume = true });
        Assert.Equal((signalStep, 2), (resumed.ResumedFromStep, resumed.BestStep));
        Assert.Equal(whole.BaselineLoss!.Value, resumed.BaselineLoss!.Value, 1e-5);
        Assert.Equal(whole.TestLoss, resumed.TestLoss, 1e-4);
    }

    [Fact]
    public async Task Progress_is_shown_in_tokens()
    {
        string run = Path.Combine(folder, "run");
        string[] lines = await InProcess.SucceedsAsync(
            "train", Overfitting.Workload!, "--model", Base, "--max-steps", "1", "--verbose", "--run-dir", run);

        Assert.Matches(@"validation loss [\d.]+  \d+ tokens/s$", Assert.Single(lines, TrainProgress.IsLine));
        Assert.Equal(TrainSummary.Read(run)!.TokensPerSecond, Hosting.Observability.RunState.Read(run).TokensPerSecond);
    }

    private static double[][] ReadCurve(TrainSummary run) => run.TaskCharts!["fine_tuning"]!["validation"].Deserialize<double[][]>()!;

    private static async Task<double> EvaluateAsync(string model, string data) =>
        (await NewTaskTests.JsonAsync("evaluate", model, data)).GetProperty("metrics").GetProperty("loss").GetDouble();

    private Task<TrainSummary> TrainAsync(JobSpec job) =>
        NewTaskTests.TrainAsync(job with { RunDirectory = job.RunDirectory ?? Path.Combine(folder, $"run-{runs++}") });

    private string WriteTexts(string name, int rows, int seed)
    {
        string path = Path.Combine(folder, name);
        if (File.Exists(path)) return path;
        var random = new Random(seed);
        string[] words = ["the", "fox", "is", "late", "in", "rain", "dog", "card"];
        IEnumerable<string> texts = Enumerable.Range(0, rows).Select(_ => string.Join(' ', random.GetItems(words, 8)));
        File.WriteAllLines(path, texts.Select(static text => JsonSerializer.Serialize(new { text })));
        return path;
    }
}
