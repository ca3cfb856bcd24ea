using System.Text.Json;

namespace Skein.Cli.Tests;

/// <summary>Whole runs of <c>--model auto</c>, beside those of <see cref="CommonTaskTests"/>.</summary>
public sealed class AutoTests : IDisposable
{
    private const string FewTrees = "trees-rounds=30,deep-trees-rounds=30";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-auto-").FullName;
    private readonly Random random = new(1);

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Duration", "Long")]
    public async Task A_linear_target_gets_the_linear_models_alone_which_explain_and_continue()
    {
        string data = Write("a,b,kind,y", 150, row => (random.Next(100), Math.Pow(random.Next(30), 2)) switch
        {
            var (a, b) => $"{a},{b},{"pq"[row % 2]},{(3 * a) - b + (row % 2 * 50)}",
        });

        JsonElement run = await TrainAsync(data);

        Assert.Equal(["linear", "least-squares"], WeightsOf(run)[..2].Select(static part => part.Item1));
        Assert.Equal([("trees", 0.0), ("deep-trees", 0.0), ("mlp", 0.0)], WeightsOf(run)[2..]);
        Assert.InRange(run.GetProperty("test_metrics").GetProperty("rmse").GetDouble(), 0, 0.1);
        Assert.False(Directory.EnumerateFiles(Run, "index.json", SearchOption.AllDirectories).Any());
        JsonElement columns = (await NewTaskTests.JsonAsync("explain", Run, data)).GetProperty("columns");
        Assert.Equal(["b", "a", "kind"], columns.EnumerateArray().Select(static column => column.GetProperty("name").GetString()));

        // These rows say nothing about b or q, so only the first model can know them.
        string later = Write("a,b,kind,y", 30, static row => $"{row},0,{"pr"[row % 2]},{3 * row}", "later.csv");
        string next = Path.Combine(folder, "next");
        await NewTaskTests.JsonAsync("train", later, "--init-from", Run, "--run-dir", next, "--max-steps", "1");
        JsonElement kept = await NewTaskTests.JsonAsync("evaluate", next, data);
        Assert.InRange(kept.GetProperty("metrics").GetProperty("r2").GetDouble(), 0.98, 1);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task The_labels_of_the_test_rows_change_neither_the_models_nor_their_weights()
    {
        string data = Write("a,b,y", 120, _ => (random.Next(1000), random.Next(1000)) switch
        {
            var (a, b) => $"{a},{b},{(a < 500 == b < 500 ? "same" : "other")}",
        });
        string Test(int flip) =>
            Write("a,b,y", 20, row => $"{row}.5,{row % 2 * 900}.5,{(row % 2 == flip ? "same" : "other")}", $"{flip}.csv");

        string config = TaskSamples.Lines(folder, "job.yaml", [$"resolved: {FewTrees}"]);

        JsonElement right = await TrainAsync(data, "--test-data", Test(0), "--max-steps", "3", "--config", config);
        Directory.Delete(Run, recursive: true);
        JsonElement wrong = await TrainAsync(data, "--test-data", Test(1), "--max-steps", "3", "--config", config);

        Assert.Equal(right.GetProperty("parameter_checksum").GetString(), wrong.GetProperty("parameter_checksum").GetString());
        Assert.Equal((1.0, 0.0), (AucOf(right), AucOf(wrong)));
        Assert.Equal(("linear", 0.0), WeightsOf(right)[0]);

        static double AucOf(JsonElement run) => run.GetProperty("test_metrics").GetProperty("auc").GetDouble();
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task An_unfinished_run_resumes_after_its_last_candidate_without_checkpoint_options()
    {
        var job = new JobSpec { Workload = TaskSamples.NoisyTable(folder), Target = "label", Model = "auto", RunDirectory = Run };
        job = job with { Resolved = FewTrees };

        await NewTaskTests.TrainAsync(job with { MaxSteps = 2 });
        TrainSummary resumed = await NewTaskTests.TrainAsync(job with { MaxSteps = 3, Resume = true });

        Assert.Equal((2, 3), (resumed.ResumedFromStep, resumed.Candidates!.Count));
    }

    [Theory]
    [InlineData("", "random")]
    [InlineData("--folds 2 --group-column shop", "group")]
    [InlineData("--time-column day", "time")]
    [Trait("Tier", "Full")]
    public async Task A_time_limit_that_has_passed_leaves_the_first_candidate(string options, string kind)
    {
        string data = Write("day,shop,a,y", 60, static row => $"{row},s{row % 6},{row * 7 % 60},{(row * 7 % 60 < 30 ? "low" : "high")}");

        JsonElement run = await TrainAsync(data, ["--time-limit", "1us", .. options.Split(' ', StringSplitOptions.RemoveEmptyEntries)]);

        Assert.Equal([("linear", 1.0)], WeightsOf(run));
        Assert.Contains("--time-limit left no time for trees, deep-trees, mlp", run.GetProperty("warnings").GetRawText());
        Assert.Equal(kind, run.GetProperty("validation").GetProperty("kind").GetString());
        Assert.InRange(run.GetProperty("test_metrics").GetProperty("auc").GetDouble(), 0.9, 1);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_threshold_from_the_blends_own_folds_is_not_attributed_to_the_scored_rows()
    {
        string data = Write("a,y", 500, row => $"{random.NextDouble()},{(row % 8 == 0 ? 1 : 0)}");

        TrainSummary run = await NewTaskTests.TrainAsync(
            new JobSpec { Workload = data, Target = "y", Model = "auto", RunDirectory = Run, MaxSteps = 1 });

        Assert.NotNull(run.DecisionThreshold);
        Assert.Null(run.Validation!.Note);
    }

    [Theory]
    [InlineData("--model auto --time-limit soon", "--time-limit is 'soon': …")]
    [InlineData("--model auto --time-limit 0", "--time-limit is '0': …")]
    [InlineData("--model auto --epochs 3", "--epochs does not apply to …")]
    [InlineData("--time-limit 10m", "--time-limit needs --model auto")]
    public Task Options_that_cannot_be_followed_are_refused(string options, string message) =>
        InProcess.RefusesAsync(message, ["train", TaskSamples.Table(folder), "--target", "label", .. options.Split(' ')]);

    private static (string, double)[] WeightsOf(JsonElement run) =>
    [
        .. run.GetProperty("candidates").EnumerateArray()
            .Select(static one => (one.GetProperty("model").GetString()!, one.GetProperty("weight").GetDouble())),
    ];

    private Task<JsonElement> TrainAsync(string data, params string[] options) =>
        NewTaskTests.JsonAsync(["train", data, "--target", "y", "--model", "auto", "--run-dir", Run, .. options]);

    private string Write(string header, int rows, Func<int, string> line, string name = "data.csv") =>
        TaskSamples.Lines(folder, name, Enumerable.Range(0, rows).Select(line).Prepend(header));
}
