using System.Text.Json;
using Skein.Cli.Tests.Faults;
using Skein.Workloads;
using Skein.Workloads.Recommending;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests;

/// <summary>A recommender on the logs of a shop: untidy, and arriving month by month.</summary>
[Trait("Tier", "Full")]
public sealed class RecommendLogTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-logs-").FullName;
    private readonly Random random = new(1);

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task The_search_beats_the_fixed_settings_and_chooses_alike_on_any_workers_and_after_a_resume()
    {
        // Only popularity can be learned, so the usual penalty is too weak.
        JobSpec job = Job("one", Enumerable.Range(0, 6000).Select(_ => $"u{random.Next(900)},i{(int)Math.Pow(80, random.NextDouble())}"));
        TrainSummary one = await NewTaskTests.TrainAsync(job);
        // The settings from which the search starts.
        JobSpec unsearched = job with { Confidence = 1.6, Regularization = 0.5, RunDirectory = PathOf("given") };
        TrainSummary given = await NewTaskTests.TrainAsync(unsearched);
        job = job with { RunDirectory = PathOf("three") };
        await ThreadCluster.TrainAsync(job with { MaxSteps = 2, CheckpointEvery = 2 }, workers: 3);
        TrainSummary resumed = await NewTaskTests.TrainAsync(job with { Resume = true });

        Assert.InRange(one.TestMetrics!["ndcg_at_10"] / given.TestMetrics!["ndcg_at_10"], 1.1, 10);
        Assert.Equal((2, one.ParameterChecksum), (resumed.ResumedFromStep, resumed.ParameterChecksum));
    }

    [Fact]
    public async Task An_update_on_a_few_rows_keeps_the_old_items_and_learns_the_new_ones()
    {
        await NewTaskTests.TrainAsync(Job("year", Usual(6000)));
        string[] seasonal = [.. Enumerable.Range(0, 600).Select(row => $"n{row % 100},s{(row % 2 * 15) + random.Next(15)}")];
        TrainSummary month = await NewTaskTests.TrainAsync(Job("month", [.. Usual(400), .. seasonal]) with { InitFrom = PathOf("year") });
        string later = Write("later", Usual(800));

        Assert.InRange(await NdcgAsync("month") / await NdcgAsync("year"), 0.9, 1.2);
        Assert.True(month.TestMetrics!["ndcg_at_10"] > 1.5 * month.InitialMetrics!["ndcg_at_10"]);

        // As in a model of release e6fa931b.
        var initial = InitialModel.Open(ModelFolder.Find(PathOf("year")));
        Assert.True(initial.Description.Architecture.Options!.Remove("users"));
        Assert.Equal(500, new InitialItems(initial, []).Users);

        async Task<double> NdcgAsync(string run) =>
            (await NewTaskTests.JsonAsync("evaluate", PathOf(run), later, "--history", PathOf("year.csv")))
            .GetProperty("metrics").GetProperty("ndcg_at_10").GetDouble();
    }

    [Theory]
    [InlineData(",3", "csv", "bad-rows")]
    [InlineData("-Qx,3", "csv", "escaped-cells")]
    [InlineData("-Qx,3", "jsonl", "")]
    [InlineData("10.0,3", "csv", "suspect-identifiers")]
    [InlineData("0010,3", "csv", "suspect-identifiers")]
    [InlineData("10,3.00", "csv", "")]
    [InlineData("100,30", "csv", "")]
    [InlineData("10.10,3", "csv", "")]
    public async Task Predictions_name_what_is_odd_about_a_row(string row, string format, string codes)
    {
        await NewTaskTests.TrainAsync(Job("run", Usual(2000)) with { Iterations = 1 });

        JsonElement result = await NewTaskTests.JsonAsync(
            "predict", PathOf("run"), Write("new", ["10,5", "1,5", row]), "--skip-bad-rows", "--output", PathOf($"top.{format}"));

        Assert.Equal(codes, string.Join(' ', result.GetProperty("notices").EnumerateArray().Select(static one => one.GetProperty("code"))));
    }

    // 500 users with 10 tastes.
    private string[] Usual(int rows) =>
        [.. Enumerable.Range(0, rows).Select(row => $"{row % 500},{(row % 10 * 30) + (int)(30 * Math.Pow(random.NextDouble(), 1.5))}")];

    private JobSpec Job(string name, IEnumerable<string> rows) =>
        new() { Workload = Write(name, rows), UserColumn = "user", ItemColumn = "item", Factors = 16, RunDirectory = PathOf(name) };

    private string Write(string name, IEnumerable<string> rows) => TaskSamples.Lines(folder, $"{name}.csv", ["user,item", .. rows]);

    private string PathOf(string name) => Path.Combine(folder, name);
}
