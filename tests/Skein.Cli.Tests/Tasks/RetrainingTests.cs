using System.Globalization;
using System.Text.Json;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Tables.Inference;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.Tables;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary><c>--init-from</c>, and the routes by which old weights could meet new preprocessing.</summary>
[Trait("Tier", "Full")]
public sealed class RetrainingTests : IDisposable
{
    private const string Header = "area,plan,amount,note,dna,churn";

    private static readonly string[] OldPlans = ["basic", "basic", "gold", "trial"], NewPlans = ["gold", "gold", "family", "basic"];
    private static readonly string[] Types = ["--column", "note:text", "--column", "dna:sequence"];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-retraining-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("mlp")]
    [InlineData("linear")]
    public async Task New_categories_words_and_classes_leave_the_old_scores_unchanged(string model)
    {
        (string february, string march) = (Month("february", NewPlans, 2), Month("march", NewPlans, 3));
        await TrainOldAsync("--model", model, "--max-steps", "30");

        JsonElement result = await NewTaskTests.JsonAsync(
            "train", february, "--init-from", At("old"), "--test-data", march, "--max-steps", "1", "--learning-rate", "1e-12",
            "--run-dir", At("new"));

        var extended = TablePreprocessor.FromJson(ModelFolder.Describe(At("new")).Preprocessing!);
        Assert.Equal(["no", "yes", "moved"], extended.Target.Labels);
        Assert.Equal("family", extended.Columns.OfType<CategoryEncoder>().Last().Values[^1]);
        Assert.All(extended.Columns.OfType<TokenEncoder>(), column => Assert.True(column.Vocabulary[^1] is "family" or "T"));
        (double[][] before, double[][] after) = (await ProbabilitiesAsync("old", march), await ProbabilitiesAsync("new", march));
        Assert.All(after, row => Assert.Equal(Math.Sqrt(row[0] * row[1]), row[2], 1e-5));
        Assert.Equal(before.Select(row => row[1]), after.Select(row => row[1] / (row[0] + row[1])), (a, b) => Math.Abs(a - b) < 1e-5);
        JsonElement own = (await NewTaskTests.JsonAsync("evaluate", At("old"), march)).GetProperty("metrics");
        Assert.All(own.EnumerateObject(), metric =>
            Assert.Equal(metric.Value.GetDouble(), result.GetProperty("initial_metrics").GetProperty(metric.Name).GetDouble(), 1e-6));
    }

    [Fact]
    public async Task Held_out_rows_that_the_model_was_trained_on_and_a_worse_model_get_warnings()
    {
        await TrainOldAsync("--max-steps", "40");
        string[] retrain = ["--init-from", At("old"), "--seed", "1", "--max-steps", "1"];

        string seen = await WarningsAsync(["train", At("january.csv"), .. retrain, "--run-dir", At("seen")]);
        string fresh = await WarningsAsync(["train", Month("next", OldPlans, 5), .. retrain, "--run-dir", At("fresh")]);
        string worse = await WarningsAsync(["train", At("next.csv"), .. retrain, "--learning-rate", "50", "--run-dir", At("worse")]);

        Assert.Matches(@"trained on about [6-9]\d% of the held-out rows", seen);
        Assert.DoesNotMatch("trained on|worse", fresh);
        Assert.Contains("the new model is worse", worse);

        static async Task<string> WarningsAsync(string[] arguments) => string.Join(
            '\n', (await InProcess.RunAsync(arguments)).Errors.Where(line => line.StartsWith("warning", StringComparison.Ordinal)));
    }

    [Fact]
    public async Task Options_that_contradict_the_model_are_refused_by_name()
    {
        await TrainOldAsync("--max-steps", "1");
        string[] train = ["train", At("january.csv"), "--init-from", At("old")];
        string[] options = ["--target plan", "--task regression", "--model linear", "--ignore plan", "--column plan:text", "--positive no"];

        foreach (string option in options)
        {
            await InProcess.RefusesAsync($"{option} contradicts …", [.. train, .. option.Split(' '), "--run-dir", At("new")]);
        }

        await InProcess.RefusesAsync("the run would overwrite …", [.. train, "--run-dir", At("old")]);
        await InProcess.RefusesAsync("--model … pass it as --init-from", "train", At("january.csv"), "--model", At("old"));
        Assert.False(Path.Exists(At("new")));
    }

    [Fact]
    public async Task The_split_by_group_is_inherited()
    {
        await TrainOldAsync("--max-steps", "1", "--group-column", "area");

        JsonElement result = await NewTaskTests.JsonAsync(
            "train", Month("next", OldPlans, 2), "--init-from", At("old"), "--max-steps", "1", "--run-dir", At("new"));

        Assert.Equal("area", result.GetProperty("validation").GetProperty("group_column").GetString());
    }

    [Fact]
    public async Task A_fine_tuned_head_is_extended_for_appended_classes_and_replaced_for_renumbered_ones()
    {
        JobSpec job = TaskSamples.All["TextClassificationTask"].Job with { MaxSteps = 1, LearningRate = 1e-12 };
        string more = Texts("more", "animal", "card", "tea"), other = Texts("other", "animal", "card");
        await NewTaskTests.TrainAsync(job with { Workload = Texts("first", "card", "tea"), RunDirectory = At("old") });

        await NewTaskTests.TrainAsync(job with { Workload = more, InitFrom = At("old"), RunDirectory = At("extended") });
        await NewTaskTests.TrainAsync(job with { Workload = other, Model = At("old"), RunDirectory = At("new") });

        float[] old = HeadOf("old");
        Assert.Equal(["card", "tea", "animal"], ModelFolder.Describe(At("extended")).Labels);
        Assert.Equal(old, HeadOf("extended")[..old.Length], (a, b) => Math.Abs(a - b) < 1e-6);
        Assert.NotEqual(old, HeadOf("new"), (a, b) => Math.Abs(a - b) < 1e-6);

        string Texts(string name, params string[] topics) => TaskSamples.Lines(
            folder, $"{name}.csv", ["question,topic", .. Enumerable.Range(0, 12).SelectMany(row => topics.Select(t => $"{t} {row},{t}"))]);

        float[] HeadOf(string run)
        {
            using var model = TrainedModel.Load(At(run));
            return [.. model.Module.state_dict().Single(entry => entry.Key.Contains("classifier.weight")).Value.data<float>()];
        }
    }

    // Release a0b70537 saved such checkpoints for images.
    [Fact]
    public async Task A_checkpoint_without_a_digest_or_a_checksum_resumes_on_data_that_has_both()
    {
        List<long> saved = [];
        foreach ((int epochs, Ones data) in new[] { (1, new Ones()), (2, new Ones { Checksum = 7, PreprocessingDigest = "digest" }) })
        {
            using nn.Module<Tensor, Tensor> model = nn.Linear(1, 1);
            var trainer = new Trainer(model, parameters => optim.AdamW(parameters), static (output, labels) => (output - labels).mean())
            {
                BatchSize = 4,
                Checkpoints = new CheckpointOptions(At("own")) { EverySteps = 1, Resume = true, Completed = one => saved.Add(one.Step) },
            };
            await trainer.FitAsync(data, epochs, TestContext.Current.CancellationToken);
        }

        Assert.Equal([1, 2], saved);
    }

    [Fact]
    public async Task A_checkpoint_does_not_resume_under_other_preprocessing()
    {
        await TrainOldAsync("--max-steps", "2", "--checkpoint-every", "2");
        string[] train = ["train", Month("next", ["gold", "gold", "basic", "trial"], 2), "--target", "churn", .. Types];
        byte[] job = await File.ReadAllBytesAsync(At("old/job.json"), TestContext.Current.CancellationToken);

        string[][] routes = [["--resume", "--run-dir", At("old")], ["--resume-from", At("old"), "--run-dir", At("new")]];
        foreach (string[] route in routes)
        {
            (int code, _, string[] errors) = await InProcess.RunAsync([.. train, .. route]);
            Assert.Equal(2, code);
            Assert.Contains("--init-from", errors[^1]);
        }

        var task = new TableTask("churn") { ColumnTypes = ColumnTypes.ParseOverrides([Types[1], Types[3]]) };
        var table = new PreparedTable(Table.Open(At("next.csv")), task);
        using TrainingData data = await TableWorkload.Create(table).LoadAsync(TestContext.Current.CancellationToken);
        using nn.Module<Tensor, Tensor> model = TableModels.Create(table.Preprocessor);
        var trainer = new Trainer(model, parameters => optim.AdamW(parameters), TableModels.Loss)
        {
            Checkpoints = new CheckpointOptions(At("own")) { ResumeFrom = new(At("old")) },
        };
        InvalidDataException error = await Assert.ThrowsAsync<InvalidDataException>(
            () => trainer.FitAsync(data.Train, 1, TestContext.Current.CancellationToken));
        Assert.Contains("other preprocessing", error.Message);
        Assert.Equal(job, await File.ReadAllBytesAsync(At("old/job.json"), TestContext.Current.CancellationToken));
    }

    [Fact]
    public async Task New_rows_of_groups_that_an_earlier_model_was_trained_on_get_a_warning()
    {
        JobSpec job = new() { Target = "y", Model = "linear", MaxSteps = 1 };
        await NewTaskTests.TrainAsync(job with { Workload = Visits("a", 0), GroupColumn = "shop", Folds = 2, RunDirectory = At("old") });

        TrainSummary others =
            await NewTaskTests.TrainAsync(job with { Workload = Visits("b", 1), InitFrom = At("old"), RunDirectory = At("others") });
        TrainSummary again =
            await NewTaskTests.TrainAsync(job with { Workload = Visits("a", 2), InitFrom = At("others"), RunDirectory = At("again") });

        Assert.DoesNotContain(others.Warnings!, static warning => warning.Contains("held-out groups"));
        Assert.Contains(again.Warnings!, static warning => warning.Contains("about 100% of the held-out groups of 'shop'"));
        string plain = TaskSamples.Lines(folder, "plain.csv", ["x,y", "1,2", "3,4"]);
        await InProcess.RefusesAsync("…lacks the column 'shop', …initial model's run…", "train", plain, "--init-from", At("old"));
    }

    [Fact]
    public async Task With_folds_by_time_both_models_are_measured_on_the_same_rows()
    {
        JobSpec job = new() { Target = "y", Model = "linear", MaxSteps = 1, TimeColumn = "day" };
        await NewTaskTests.TrainAsync(job with { Workload = Visits("a", 0), RunDirectory = At("old") });

        TrainSummary unchanged = await NewTaskTests.TrainAsync(
            job with { Workload = Visits("a", 1), InitFrom = At("old"), Folds = 2, LearningRate = 1e-12, RunDirectory = At("new") });

        Assert.Equal(80, unchanged.TestRows);
        Assert.All(unchanged.TestMetrics!, metric => Assert.Equal(metric.Value, unchanged.InitialMetrics![metric.Key], 1e-4));
    }

    [Fact]
    public async Task Worse_trees_get_no_advice_that_trees_refuse()
    {
        JobSpec job = new() { Target = "y", Model = "trees", TestData = Visits("a", 0), MaxSteps = 5 };
        string larger = TaskSamples.Lines(
            folder, "larger.csv", ["shop,day,x,y", .. Enumerable.Range(0, 120).Select(row => $"a1,{row},0.{row}1,{1000 + (row * 9.5)}")]);
        await NewTaskTests.TrainAsync(job with { Workload = Visits("a", 1), RunDirectory = At("old") });

        TrainSummary worse = await NewTaskTests.TrainAsync(job with { Workload = larger, InitFrom = At("old"), RunDirectory = At("new") });

        Assert.Contains(worse.Warnings!, static warning => warning.EndsWith("or retrain with more rows", StringComparison.Ordinal));
    }

    private string Visits(string prefix, int seed)
    {
        var random = new Random(seed);
        IEnumerable<string> rows =
            Enumerable.Range(0, 120).Select(row => $"{prefix}{row % 30},{row / 4},{random.NextDouble()},{row * random.NextDouble()}");
        return TaskSamples.Lines(folder, $"visits{seed}.csv", ["shop,day,x,y", .. rows]);
    }

    private string At(string name) => Path.Combine(folder, name);

    private Task<JsonElement> TrainOldAsync(params string[] options) =>
        NewTaskTests.JsonAsync(["train", Month("january", OldPlans, 1), "--target", "churn", .. Types, "--run-dir", At("old"), .. options]);

    private string Month(string name, string[] plans, int seed)
    {
        var random = new Random(seed);
        return TaskSamples.Lines(folder, $"{name}.csv", [Header, .. Enumerable.Range(0, 200).Select(_ => Row())]);

        string Row()
        {
            string plan = plans[random.Next(plans.Length)], dna = plan == "family" ? "ACT" : new(random.GetItems<char>("ACG", 3));
            string churn = plan == "family" ? "moved" : plan == "gold" ^ random.Next(10) == 0 ? "no" : "yes";
            return $"{(plan == "family" ? "east" : $"area{random.Next(3)}")},{plan},{random.Next(100_000)}.5,a {plan} user,{dna},{churn}";
        }
    }

    private async Task<double[][]> ProbabilitiesAsync(string run, string data)
    {
        await NewTaskTests.JsonAsync("predict", At(run), data, "--output", At($"{run}.csv"));
        return
        [
            .. File.ReadLines(At($"{run}.csv")).Skip(1)
                .Select(line => Array.ConvertAll(line.Split(',')[1..], cell => double.Parse(cell, CultureInfo.InvariantCulture))),
        ];
    }

    private sealed class Ones : Dataset<(Tensor Features, Tensor Labels)>
    {
        public override int Count => 4;

        public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device) =>
            (ones([samples.Length, 1], device: device), ones([samples.Length, 1], device: device));
    }
}
