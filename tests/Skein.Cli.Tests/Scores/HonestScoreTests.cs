using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Cli.Tests.Faults;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Storage;
using Skein.Jobs.Resolving;
using Skein.Jobs.Workers;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests;

public sealed class HonestScoreTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-scores-").FullName;

    /// <summary>Writes 60 customers with 5 similar rows each. A customer's class is random, so nothing generalizes to new ones.</summary>
    public HonestScoreTests()
    {
        var random = new Random(1);
        File.WriteAllLines(Data, ["customer_id,day,a,b,c,d,e,f,y", .. Enumerable.Range(0, 60).SelectMany(customer =>
        {
            double[] traits = [.. Enumerable.Range(0, 6).Select(_ => random.NextDouble())];
            IEnumerable<double> noisy = traits.Select(one => one + (random.NextDouble() / 100));
            return Enumerable.Range(0, 5).Select(_ => $"c{customer},{random.Next(50)},{string.Join(',', noisy)},{customer % 2}");
        })]);
    }

    private string Data => Path.Combine(folder, "data.csv");

    private JobSpec Job => new()
    {
        Workload = Data,
        Target = "y",
        Ignore = ["customer_id"],
        Epochs = 15,
        BatchSize = 32,
        RunDirectory = Path.Combine(folder, "run"),
    };

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_random_split_of_customers_is_flagged_and_folds_of_groups_score_at_chance()
    {
        TrainSummary random = await NewTaskTests.TrainAsync(Job);
        TrainSummary honest = await NewTaskTests.TrainAsync(Job with { GroupColumn = "customer_id", Folds = 3 });

        Assert.InRange(random.RandomSplitMetrics!["auc"], 0.9, 1);
        Assert.Equal(("group", "customer_id"), (random.Validation!.Kind, random.Validation.GroupColumn));
        // For 30 + 30 independent customers, the AUC of guessing has a standard error of 0.075; for 300 rows it would be 0.033.
        Assert.Equal(0.5, honest.TestMetrics!["auc"], 3 * 0.075);
        Assert.Equal(4 * 0.075, honest.TestIntervals!["auc"][1] - honest.TestIntervals["auc"][0], 0.07);
        Assert.Equal(("group", 300, 3, 300), (honest.Validation!.Kind, honest.Validation.Rows, honest.Validation.Folds, honest.TestRows));
        Assert.Empty(honest.Warnings!);
        Assert.Equal(300, (int)JsonNode.Parse(File.ReadAllText(Path.Combine(Job.RunDirectory!, "config.json")))!["train_samples"]!);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Folds_are_the_same_on_two_workers_and_a_resumed_run_reuses_them()
    {
        JobSpec job = Job with { Model = "linear", TimeColumn = "day", Folds = 3, Epochs = 4, CheckpointEvery = 1 };
        TrainSummary alone = await NewTaskTests.TrainAsync(job with { RunDirectory = Path.Combine(folder, "alone") });
        TrainSummary shared = await ThreadCluster.TrainAsync(job, workers: 2);
        job.Save(Path.Combine(folder, "job.json"));
        (int code, string[] output, string[] errors) =
            await InProcess.RunAsync("train", "--config", Path.Combine(folder, "job.json"), "--resume", "--json");

        Assert.Equal((alone.Steps, alone.Validation), (shared.Steps, shared.Validation));
        Assert.Equal(alone.TestLoss, shared.TestLoss, 1e-5);
        Assert.Equal(0, code);
        Assert.DoesNotContain(errors, static line => line.StartsWith("fold ", StringComparison.Ordinal));
        Assert.Equal(shared.TestMetrics!["auc"], JsonElement.Parse(output[^1]).GetProperty("test_metrics").GetProperty("auc").GetDouble());
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_resumed_run_keeps_the_rules_of_its_checkpoint()
    {
        await File.AppendAllLinesAsync(Data, File.ReadAllLines(Data).Skip(1), TestContext.Current.CancellationToken);
        JobSpec job = Job with { Model = "linear", Epochs = 1 };
        TrainSummary whole = await NewTaskTests.TrainAsync(job with { DataRules = 1, RunDirectory = Path.Combine(folder, "whole") });
        await NewTaskTests.TrainAsync(job with { DataRules = 1, MaxSteps = 4, CheckpointEvery = 4 });

        TrainSummary resumed = await NewTaskTests.TrainAsync(job with { Resume = true });

        Assert.Equal((4, whole.ParameterChecksum), (resumed.ResumedFromStep, resumed.ParameterChecksum));
    }

    [Fact]
    public async Task Few_held_out_rows_of_a_class_get_a_warning()
    {
        JobSpec job = Job with { Model = "linear", MaxSteps = 1, TimeColumn = "day", ValidationSplit = 0.03 };

        TrainSummary summary = await NewTaskTests.TrainAsync(job);

        Assert.StartsWith("too few held-out rows", Assert.Single(summary.Warnings!), StringComparison.Ordinal);
        Assert.Contains($"warning: {summary.Warnings![0]}", summary.ForPeople(), StringComparison.Ordinal);
        Assert.Equal(summary.TestMetrics!.Keys, TrainSummary.Read(job.RunDirectory!)!.TestIntervals!.Keys);
    }

    [Theory]
    [InlineData(null, null, "the epoch and the threshold")]
    [InlineData(2, null, "the threshold")]
    [InlineData(null, 0.3f, "the epoch")]
    [InlineData(2, 0.3f, null)]
    [Trait("Tier", "Full")]
    public async Task A_note_names_the_choices_that_the_scored_rows_made(int? folds, float? threshold, string? choices)
    {
        var random = new Random(2);
        IEnumerable<string> rows = Enumerable.Range(0, 500).Select(row => $"c,{random.NextDouble()},{(row % 8 == 0 ? 1 : 0)}");
        await File.WriteAllLinesAsync(Data, ["customer_id,x,y", .. rows], TestContext.Current.CancellationToken);

        TrainSummary summary = await NewTaskTests.TrainAsync(
            Job with { Model = "linear", Epochs = 1, LearningRate = 1e-4, Folds = folds, Threshold = threshold });

        if (choices is null) Assert.Null(summary.Validation!.Note);
        else Assert.Contains($"is scored with {choices} that the others chose", summary.ForPeople(), StringComparison.Ordinal);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task The_epoch_with_the_best_AUC_on_random_labels_is_not_scored_by_it_even_after_a_resume()
    {
        const string Header = "customer_id,a,b,c,d,e,f,g,h,y";
        var random = new Random(3);
        string[] rows = [.. Enumerable.Range(0, 400).Select(row => $"c,{string.Join(',', Noise())},{row % 2}")];
        await File.WriteAllLinesAsync(Data, [Header, .. rows], TestContext.Current.CancellationToken);
        JobSpec job = Job with { Model = "linear", Metric = "auc", LearningRate = 3, WarmupSteps = 50, Epochs = 4, EvaluateEvery = 1 };

        TrainSummary whole = await NewTaskTests.TrainAsync(job);
        var table = new PreparedTable(Table.Open(Data), new("y") { Ignore = job.Ignore! });
        bool[] isHeldOut = [.. table.Read().SelectMany(static batch => batch.IsHeldOut)];
        string heldOut = TaskSamples.Lines(folder, "held-out.csv", [Header, .. rows.Where((_, row) => isHeldOut[row])]);
        JsonElement reused = await NewTaskTests.JsonAsync("evaluate", job.RunDirectory!, heldOut);
        await NewTaskTests.TrainAsync(job with { MaxSteps = 35, CheckpointEvery = 35 });
        TrainSummary resumed = await NewTaskTests.TrainAsync(job with { Resume = true });

        Assert.InRange(whole.TestMetrics!["auc"], 0, reused.GetProperty("metrics").GetProperty("auc").GetDouble() - 0.02);
        Assert.Equal(whole.TestMetrics, resumed.TestMetrics);
        string config = Path.Combine(job.RunDirectory!, "job.json");
        (_, _, string[] errors) =
            await InProcess.RunAsync("train", "--config", config, "--run-dir", job.RunDirectory!, "--resume", "--metric", "f1");
        Assert.Contains("resume with the same", errors[^1], StringComparison.Ordinal);

        IEnumerable<double> Noise() => Enumerable.Range(0, 8).Select(_ => random.NextDouble());
    }

    // Early releases saved no outputs of their epochs, and the later epochs alone would misjudge the kept model.
    [Fact]
    public async Task A_checkpoint_without_the_outputs_of_its_epochs_is_scored_by_the_kept_model()
    {
        string[] rows = [.. Enumerable.Range(0, 200).Select(static row => $"c,{row % 7},{row % 2}")];
        await File.WriteAllLinesAsync(Data, ["customer_id,a,y", .. rows], TestContext.Current.CancellationToken);
        PreparedJob prepared = JobResolver.PrepareData(JobResolver.Validate(Job with { Model = "linear" }));
        using TaskData data = (await WorkerData.LoadAsync(prepared, TestContext.Current.CancellationToken)).Data!;
        EpochChoice choice = EpochChoice.For(data)!;
        Assert.True(choice.IsCrossFitted);

        choice.State = null;

        Assert.False(choice.IsCrossFitted);
    }

    [Fact]
    public void A_cross_fitted_threshold_scores_random_labels_as_fresh_rows_do()
    {
        const int Rows = 300, Tables = 200;
        var random = new Random(4);
        var target = new Target("y") { Labels = ["0", "1"], Metric = "f1" };
        double reused = 0, crossFitted = 0, fresh = 0;
        for (int table = 0; table < Tables; table++)
        {
            ScoredBatch[] heldOut = [Draw()];
            Target tuned = ScoredBatch.Evaluate(heldOut, target, ReadingGroup.Alone).TuneThreshold();
            (reused, fresh) = (reused + F1(heldOut), fresh + F1([Draw()]));
            crossFitted += F1(new CrossFit(null, ReadingGroup.Alone).Decide(heldOut, tuned, ReadingGroup.Alone));

            double F1(IEnumerable<ScoredBatch> rows) => ScoredBatch.Evaluate(rows, tuned, ReadingGroup.Alone).Metrics()["f1"] / Tables;
        }

        Assert.InRange(reused - fresh, 0.03, 1);
        Assert.Equal(fresh, crossFitted, 0.012);

        ScoredBatch Draw() => new(
            [.. Enumerable.Sequence(0L, Rows - 1, 1)], [.. Enumerable.Range(0, 2 * Rows).Select(_ => random.NextSingle())],
            [.. Enumerable.Range(0, Rows).Select(_ => random.Next(12) == 0 ? 1.0 : 0)], null);
    }

    [Theory]
    [InlineData("--folds 3 --validation-split 0.1", "--folds and --validation-split…")]
    [InlineData("--folds 3 --strategy parameter-server", "--folds does not work with …")]
    [InlineData("--folds 61 --group-column customer_id", "--group-column has 60 …")]
    [InlineData("--time-column y", "'y' can be only one of …")]
    public Task A_split_that_cannot_apply_is_refused(string options, string message) =>
        InProcess.RefusesAsync(message, ["train", Data, "--target", "y", .. options.Split(' ')]);
}
