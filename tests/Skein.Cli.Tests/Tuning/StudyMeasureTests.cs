using System.Text.Json.Nodes;
using Skein.Cli.Tune;
using Skein.Hosting.Clusters;
using Skein.Jobs.Tuning;
using Skein.Workloads;

namespace Skein.Cli.Tests.Tuning;

/// <summary>A study compares its trials, and the default options, in one unit.</summary>
[Trait("Tier", "Full")]
public sealed class StudyMeasureTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-measure-").FullName;
    private readonly InProcessCluster cluster = new();

    // Only trees can fit this product of signs, and its scale makes their raw loss the larger one.
    public StudyMeasureTests()
    {
        IEnumerable<string> rows =
            from row in Enumerable.Range(0, 300)
            let a = Math.Sin(row)
            let b = Math.Cos(row * 2.7)
            select FormattableString.Invariant($"{a:F4},{b:F4},{(1000 * Math.Sign((a - 0.2) * (b - 0.2))) + (row * 0.37):F2}");
        File.WriteAllLines(PathOf("data.csv"), rows.Prepend("a,b,price"));
    }

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    private JobSpec Job => new() { Workload = PathOf("data.csv"), Target = "price", Resume = true };

    private Study Models => Grid("model=choice(linear,trees)");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Each_model_reaches_the_last_rung_and_the_smallest_error_wins()
    {
        StudyResult result = await cluster.Tuner.RunAsync(Models with { Scheduler = new() { Rungs = 2 } }, Job, Token);

        Assert.Equal(("rmse", "price", "model=trees"), (result.Metric, result.Unit, result.Best!.DescribeParameters()));
        Assert.All(result.Trials, static trial => Assert.Equal(TrialState.Completed, trial.State));
        TrainSummary[] runs = [.. result.Trials.Select(static trial => TrainSummary.Read(trial.RunDirectory!)!)];
        Assert.True(runs[1].TestMetrics!["r2"] > runs[0].TestMetrics!["r2"] + 0.5);
        Assert.Equal(["squared error of standardized price", "squared error of price"], runs.Select(static run => run.Units!["loss"]));
    }

    [Fact]
    public async Task Losses_of_different_units_are_refused_before_any_trial()
    {
        var error = await Assert.ThrowsAsync<UsageException>(() => (cluster.Tuner with { Metric = "loss" }).RunAsync(Models, Job, Token));
        Assert.Contains("Metric = \"rmse\"", error.Message);
        Assert.False(Directory.Exists(PathOf("study")));
    }

    [Fact]
    public async Task Different_units_stop_a_study_whose_data_only_the_nodes_see()
    {
        var remote = new InProcessCluster { OnNode = static argument => argument.Replace("remote.csv", "data.csv") };
        JobSpec job = Job with { Workload = PathOf("remote.csv") };
        var error = await Assert.ThrowsAsync<UsageException>(() => remote.Tuner.RunAsync(Models, job, Token));
        Assert.Contains("(squared error of price)", error.Message);
    }

    [Fact]
    public async Task A_stored_study_of_mixed_losses_is_ranked_again_without_training()
    {
        StudyResult right = await cluster.Tuner.RunAsync(Models, Job, Token);
        string journal = PathOf("study/study.jsonl");
        File.WriteAllLines(journal, File.ReadAllLines(journal).Select(AsReleased));

        Assert.Equal(PathOf("study/trial-1/model"), ModelFolder.Find(PathOf("study")));
        foreach (JobTuner tuner in (JobTuner[])[cluster.Tuner, cluster.Tuner with { Metric = "loss" }])
        {
            StudyResult resumed = await tuner.RunAsync(Models, Job, Token);
            Assert.Equal(("rmse", right.Best!.Value, 2), (resumed.Metric, resumed.Best!.Value, cluster.Submitted.Count));
        }

        string AsReleased(string line)
        {
            JsonObject entry = JsonNode.Parse(line.Replace("rmse", "loss"))!.AsObject();
            entry.Remove("unit");
            if (entry["value"] is null) return entry.ToJsonString();
            double loss = TrainSummary.Read(PathOf($"study/trial-{entry["number"]}"))!.ValidationMetrics!["loss"];
            entry["value"] = loss;
            entry["values"] = new JsonArray(loss);
            return entry.ToJsonString();
        }
    }

    [Theory]
    [InlineData("rmse", 1, false)]
    [InlineData("rmse", 5, false)]
    [InlineData("r2", 20, true)]
    public async Task The_defaults_are_trained_once_and_compared_with_the_best_trial(string metric, int trees, bool isBetter)
    {
        JobTuner tuner = cluster.Tuner with { Metric = metric, SkipDefaults = false };
        JobSpec job = Job with { Model = "trees", Trees = 5 };
        Study study = Grid($"trees=choice({trees})");
        cluster.Ran = _ => { if (cluster.Submitted.Count == 2) throw new ClusterException("the tuner has died"); };
        await Assert.ThrowsAsync<ClusterException>(() => tuner.RunAsync(study, job, Token));
        await tuner.RunAsync(study, job, Token);

        StudyResult result = await tuner.RunAsync(study, job, Token);

        JobResult plain = await new JobRunner().RunAsync(job with { RunDirectory = PathOf("plain") }, Token);
        Assert.Equal(plain.Summary!.TestMetrics![metric], result.Defaults!.Value);
        Assert.Equal((isBetter, 1, 2), (result.BeatsDefaults, result.Trials.Count, cluster.Submitted.Count));
        Assert.Equal(!isBetter, StudyReport.Of(result).Contains(PathOf("study/defaults")));
        Assert.Equal(PathOf(isBetter ? "study/trial-0/model" : "study/defaults/model"), Workloads.ModelFolder.Find(PathOf("study")));
    }

    [Fact]
    public async Task Defaults_that_hold_out_other_rows_are_not_compared()
    {
        JobTuner tuner = cluster.Tuner with { SkipDefaults = false };
        StudyResult result = await tuner.RunAsync(Grid("seed=choice(3)"), Job with { Model = "trees", Trees = 1 }, Token);
        Assert.Null(result.BeatsDefaults);
        Assert.Contains("Seed", result.Defaults!.Failure);
    }

    private Study Grid(string space) => new(SearchSpace.Parse(space)) { Sampler = Sampler.Grid, Directory = PathOf("study") };

    private string PathOf(string name) => Path.GetFullPath(Path.Combine(folder, name));
}
