using System.Text.Json;
using Skein.Cli.Tests.Faults;
using Skein.Jobs.Results;
using Skein.TestKit;
using Skein.Training;

namespace Skein.Cli.Tests;

/// <summary>A fine-tuned language model beside its base model: the baseline, the validation and the step that is saved.</summary>
[Trait("Tier", "Full")]
public sealed class FineTuneOutcomeTests : IDisposable
{
    private static readonly string Base = Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained/fixtures/llama2");
    private static readonly string[] Words = ["the", "fox", "is", "late", "in", "rain", "dog", "card", "user", "pay"];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-outcome-").FullName;
    private int runs;

    // A model first learns the start that all rows share, and then the training rows by heart. An epoch has two steps.
    private JobSpec Overfitting => new()
    {
        Workload = WriteTexts("train.jsonl", Words),
        TestData = WriteTexts("test.jsonl", ["an", "as", "do"]),
        Model = Base,
        Epochs = 4,
        BatchSize = 6,
        LearningRate = 0.05,
    };

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task The_best_step_is_saved_and_compared_with_the_base_on_rows_that_chose_nothing()
    {
        JobSpec job = Overfitting with { MaxSteps = 4 };
        TrainSummary run = await TrainAsync(job);
        TrainSummary shorter = await TrainAsync(job with { MaxSteps = run.BestStep, TestData = WriteTexts("other.jsonl", ["lazy"]) });

        Assert.InRange(run.BestStep!.Value, 1, run.Steps - 1);
        Assert.Equal(run.BestStep, (long)ReadCurve(run).MinBy(static point => point[1])![0]);
        Assert.Equal(shorter.ParameterChecksum, run.ParameterChecksum);
        Assert.Equal(await EvaluateAsync(Base, job.TestData!), run.BaselineLoss!.Value, 1e-5);
        Assert.Equal(await EvaluateAsync(run.RunDirectory, job.TestData!), run.TestLoss, 1e-5);
        Assert.True(run.Improved);
        Assert.Empty(run.Warnings!);
        MessageAssert.Names($"the base model…step {run.BestStep} of {run.Steps}…beats the baseline", run.ForPeople().Replace('\n', ' '));
    }

    [Fact]
    public async Task The_base_is_saved_with_its_own_format_if_training_only_harms_it()
    {
        JobSpec job = Overfitting with { Workload = WriteInstructions(), LearningRate = 30, MaxSteps = 1 };
        TrainSummary run = await TrainAsync(job);

        Assert.Equal((0, false), (run.BestStep, run.Improved));
        Assert.Equal(run.BaselineLoss!.Value, await EvaluateAsync(run.RunDirectory, job.TestData!), 1e-5);
        Notice warning = Assert.Single(run.Notices, static notice => notice.Code == "worse-than-initial");
        MessageAssert.Names("did not improve…LearningRate below 30", warning.Text);
        MessageAssert.Names("saved: the unchanged weights of the base model", run.ForPeople());
        (string? text, string notices) = await GenerateAsync(run.RunDirectory);
        Assert.Equal((await GenerateAsync(Base)).Text, text);
        MessageAssert.Names("the weights that its fine-tune started from", notices);
        Assert.False(File.Exists(Path.Combine(run.ModelDirectory!, "chat_template.jinja")));
    }

    [Theory]
    [InlineData(1e-12, "without LearningRate")]
    [InlineData(null, "unchanged; add data")]
    public async Task A_rate_that_did_not_overshoot_is_not_lowered(double? rate, string advice)
    {
        TrainSummary run = await TrainAsync(Overfitting with { LearningRate = rate, MaxSteps = 4 });

        MessageAssert.Names(advice, Assert.Single(run.Warnings!));
    }

    [Theory]
    [InlineData(null)]
    [InlineData("push")]
    public async Task Test_rows_that_were_trained_on_do_not_count_as_an_improvement(string? gossip)
    {
        string unseen = Path.Combine(folder, "unseen.jsonl");
        string test = Path.Combine(folder, "mixed.jsonl");
        JobSpec job = Overfitting with { Workload = WriteTexts("few.jsonl", Words[..4]), TestData = test };
        // The base model's own greedy text, which training can only make less likely.
        await File.WriteAllTextAsync(unseen, """{"text": "the lazy dogx k laykswpaypay xv brxpayvvvvvvvvv"}""");
        await File.WriteAllLinesAsync(test, [.. File.ReadLines(job.Workload), .. File.ReadLines(unseen)]);

        TrainSummary run =
            await (gossip is null ? TrainAsync(job) : TrainOnTwoWorkersAsync(job with { Strategy = "gossip", Gossip = gossip }));

        double before = await EvaluateAsync(Base, unseen);
        Assert.Equal(await EvaluateAsync(run.RunDirectory, unseen), run.UnseenTestMetrics!["loss"], 1e-4);
        Assert.Equal((true, false), (run.TestLoss < run.BaselineLoss, run.Improved));
        Notice warning = Assert.Single(run.Notices, static notice => notice.Code == "worse-than-initial");
        MessageAssert.Names($"not trained on…before {before:0.0000}", warning.Text);
        MessageAssert.Names("does not beat the baseline", run.ForPeople());
    }

    [Fact]
    public async Task A_test_on_the_training_data_claims_no_improvement()
    {
        TrainSummary run = await TrainAsync(Overfitting with { TestData = Overfitting.Workload, MaxSteps = 2 });

        Assert.Equal((true, null), (run.TestLoss < run.BaselineLoss, run.Improved));
        MessageAssert.Names("cannot show whether the model beats", run.ForPeople());
    }

    [Fact]
    public async Task A_file_that_is_too_small_to_validate_on_keeps_its_last_step_with_a_warning()
    {
        string few = WriteTexts("few.jsonl", Words[..4]);
        TrainSummary run = await TrainAsync(Overfitting with { Workload = few, LearningRate = 30, Epochs = 1 });

        Assert.Equal((null, false), (run.BestStep, run.Improved));
        Assert.Contains(run.Notices, static notice => notice.Text.Contains("too small to validate", StringComparison.Ordinal));
        MessageAssert.Names("worse than the base model…LearningRate below 30", Assert.Single(run.Warnings!));
    }

    [Fact]
    public async Task A_run_that_ends_between_validations_keeps_its_progress_and_resumes_as_if_it_had_not()
    {
        JobSpec job = Overfitting with { Epochs = 2 };
        TrainSummary whole = await TrainAsync(job);
        TrainSummary first = await TrainAsync(job with { MaxSteps = 1, CheckpointEvery = 1 });
        TrainSummary resumed = await TrainAsync(job with { Resume = true, RunDirectory = first.RunDirectory });

        Assert.Equal(1, first.BestStep);
        Assert.Equal((whole.ParameterChecksum, whole.BaselineLoss), (resumed.ParameterChecksum, resumed.BaselineLoss));
        Assert.Equal(whole.TaskCharts!.ToJsonString(), resumed.TaskCharts!.ToJsonString());
    }

    [Fact]
    public async Task A_trained_model_that_resumes_at_step_0_is_not_taken_for_the_base()
    {
        string run = Path.Combine(folder, "crashed");
        JobSpec job = Overfitting with { Strategy = "local-sgd", LocalSteps = 32, EvaluateEvery = 4, MaxSteps = 4, RunDirectory = run };
        await using (var cluster = new ThreadCluster(job, workers: 2))
        {
            cluster.Stepped = (process, step) =>
            {
                if (step == 3) cluster.Kill(process);
            };
            Assert.All(await cluster.RunAsync(), Assert.NotNull);
        }

        TrainSummary resumed = await TrainOnTwoWorkersAsync(job with { Resume = true });

        Assert.Equal(0, resumed.ResumedFromStep);
        Assert.Equal(await EvaluateAsync(Base, job.TestData!), resumed.BaselineLoss!.Value, 1e-5);
    }

    [Fact]
    public async Task A_run_that_resumes_with_other_test_data_reports_no_baseline_but_says_that_the_base_was_saved()
    {
        JobSpec job = Overfitting with { Epochs = 1, LearningRate = 30 };
        TrainSummary first = await TrainAsync(job with { MaxSteps = 1, CheckpointEvery = 1 });
        job = job with { TestData = WriteTexts("other.jsonl", ["lazy"]), Resume = true, RunDirectory = first.RunDirectory };
        TrainSummary resumed = await TrainAsync(job);

        Assert.Null(resumed.BaselineLoss);
        Assert.Contains(resumed.Notices, static notice => notice.Text.Contains("other test data", StringComparison.Ordinal));
        Assert.Contains(resumed.Notices, static notice => notice.Code == "worse-than-initial");
    }

    [Fact]
    public async Task Retraining_is_compared_with_the_initial_model_and_can_keep_it_with_its_format()
    {
        JobSpec job = Overfitting with { MaxSteps = 2, Lora = 2 };
        TrainSummary first = await TrainAsync(job with { Workload = WriteInstructions() });
        // The same examples in a format that generate does not wrap by default.
        string chats = Path.Combine(folder, "chats.jsonl");
        await File.WriteAllLinesAsync(chats, Words.Select(static word =>
            $$"""{"messages": [{"role": "user", "content": "{{word}}"}, {"role": "assistant", "content": "dog"}]}"""));
        job = job with { Workload = chats, Model = null, Lora = null, InitFrom = first.RunDirectory, LearningRate = 1 };
        TrainSummary second = await TrainAsync(job);

        Assert.Equal((2, 0), (first.BestStep, second.BestStep));
        Assert.Equal((await GenerateAsync(first.RunDirectory)).Text, (await GenerateAsync(second.RunDirectory)).Text);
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
        TrainSummary run = await TrainAsync(Overfitting with { TestData = test, MaxSteps = 2, ActivationCheckpointing = true });

        Dictionary<string, string> expected = new()
        {
            ["prompt"] = "the lazy",
            ["expected"] = " dog jumps",
            ["before"] = (await GenerateAsync(Base)).Text!,
            ["after"] = (await GenerateAsync(run.RunDirectory)).Text!,
        };
        Assert.Equal([expected], run.TaskCharts!["fine_tuning"]!["answers"].Deserialize<Dictionary<string, string>[]>()!);
    }

    [Theory]
    [InlineData(null, 0.05, 4, "ddp", "sharded", "tensor")]
    [InlineData(2, 0.1, 6, "pipeline")]
    public async Task Two_workers_choose_and_report_what_one_does(int? lora, double rate, long steps, params string[] strategies)
    {
        JobSpec job = Overfitting with { Lora = lora, LearningRate = rate, MaxSteps = steps };
        TrainSummary alone = await TrainAsync(job);
        Assert.InRange(alone.BestStep!.Value, 1, steps - 1);

        foreach (string strategy in strategies)
        {
            TrainSummary together = await TrainOnTwoWorkersAsync(job with { Strategy = strategy });
            Assert.Equal(alone.BestStep, together.BestStep);
            Assert.Equal(alone.BaselineLoss!.Value, together.BaselineLoss!.Value, 1e-4);
            Assert.Equal(alone.TestLoss, together.TestLoss, 1e-3);
            Assert.Equal(together.TestLoss, await EvaluateAsync(together.RunDirectory, job.TestData!), 1e-4);
        }
    }

    [Fact]
    public async Task The_baseline_and_the_best_state_survive_the_loss_of_the_first_worker()
    {
        JobSpec job = Overfitting with { LearningRate = 30, Epochs = 3, Elastic = "1:2", RunDirectory = Path.Combine(folder, "run") };
        await using (var cluster = new ThreadCluster(job, workers: 2))
        {
            cluster.Stepped = (process, step) =>
            {
                if (process == 0 && step == 3) cluster.Kill(process);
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
    [InlineData(1)]
    public async Task SIGTERM_during_the_first_or_the_last_evaluation_saves_the_run(int signalStep)
    {
        JobSpec job = Overfitting with { MaxSteps = 1 };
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
        Assert.Equal((signalStep, 1), (resumed.ResumedFromStep, resumed.BestStep));
        Assert.Equal(whole.BaselineLoss!.Value, resumed.BaselineLoss!.Value, 1e-5);
        Assert.Equal(whole.TestLoss, resumed.TestLoss, 1e-4);
    }

    [Fact]
    public async Task Progress_is_shown_in_tokens()
    {
        string run = Path.Combine(folder, "run");
        JobSpec job = Overfitting;
        string[] lines = await InProcess.SucceedsAsync(
            "train", job.Workload!, "--test-data", job.TestData!, "--model", Base, "--max-steps", "1", "--verbose", "--run-dir", run);

        Assert.Matches(@"validation loss [\d.]+  \d+ tokens/s$", Assert.Single(lines, ProgressLine.Matches));
        Assert.Equal(TrainSummary.Read(run)!.TokensPerSecond, Hosting.Observability.RunState.Read(run).TokensPerSecond);
    }

    private static double[][] ReadCurve(TrainSummary run) => run.TaskCharts!["fine_tuning"]!["validation"].Deserialize<double[][]>()!;

    private static async Task<double> EvaluateAsync(string model, string data) =>
        (await NewTaskTests.JsonAsync("evaluate", model, data)).GetProperty("metrics").GetProperty("loss").GetDouble();

    private static async Task<(string? Text, string Notices)> GenerateAsync(string model)
    {
        (_, string[] output, string[] errors) =
            await InProcess.RunAsync("generate", model, "--prompt", "the lazy", "--tokens", "32", "--temperature", "0", "--json");
        return (JsonElement.Parse(output[^1]).GetProperty("text").GetString(), string.Join('\n', errors));
    }

    private Task<TrainSummary> TrainAsync(JobSpec job) =>
        NewTaskTests.TrainAsync(job with { RunDirectory = job.RunDirectory ?? Path.Combine(folder, $"run-{runs++}") });

    private async Task<TrainSummary> TrainOnTwoWorkersAsync(JobSpec job)
    {
        job = job with { Workers = 2, RunDirectory = job.RunDirectory ?? Path.Combine(folder, $"run-{runs++}") };
        await using (var cluster = new ThreadCluster(job, workers: 2)) Assert.Equal([null, null], await cluster.RunAsync());
        return TrainSummary.Read(job.RunDirectory)!;
    }

    private string WriteInstructions()
    {
        string path = Path.Combine(folder, "instructions.csv");
        File.WriteAllLines(path, ["instruction,output", .. Words.Select(static word => $"{word},dog")]);
        return path;
    }

    private string WriteTexts(string name, string[] words)
    {
        string path = Path.Combine(folder, name);
        if (File.Exists(path)) return path;
        File.WriteAllLines(path, words.Select(static word => JsonSerializer.Serialize(new { text = $"a a {word} {word} {word}" })));
        return path;
    }
}
