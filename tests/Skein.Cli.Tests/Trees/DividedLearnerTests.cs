using System.Text.Json;
using Skein.Collectives;
using Skein.Data.Prediction;
using Skein.Data.Storage;
using Skein.TestKit;
using Skein.Workloads;
using Skein.Workloads.Blending;
using Skein.Workloads.Forecasting;
using Skein.Workloads.Scheduling;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trees;

namespace Skein.Cli.Tests.Trees;

/// <summary>Trees, blends and forecasts on rows that the ranks have divided, against one rank that has all rows.</summary>
[Trait("Tier", "Full")]
public sealed class DividedLearnerTests : IDisposable
{
    private readonly TreeTable table = new();

    public void Dispose() => table.Dispose();

    [Theory]
    [InlineData(0)]
    [InlineData(2)]
    [InlineData(3)]
    public void Rows_sorted_by_their_target_give_the_same_trees_also_after_resuming(int classes)
    {
        TaskOptions job = TreesOn(table.Write(classes), "bin_construct_sample_cnt=300", "min_data_per_group=10");

        Fitted one = Fit(job, 1), three = Fit(job, 3);

        Assert.Equal([160, 160, 160], three.Owned);
        AssertSame(one, three);
        Assert.Equal(one.Trees, Fit(job, 2, Fit(job, 4, steps: 2).Saved).Trees);
    }

    [Theory]
    [InlineData(3, 3, 1)]
    [InlineData(2, 3, 2)]
    [InlineData(0, 3, 3)]
    public void Any_team_grows_the_same_trees_over_a_network_and_gives_them_to_every_rank(int classes, int ranks, int fitWorkers)
    {
        TaskOptions job = TreesOn(table.Write(classes), "min_data_per_group=10");

        Fitted begun = Fit(job, ranks, steps: 2, fitWorkers: fitWorkers, transport: TransportKind.Tcp);

        AssertSame(Fit(job, 1), Fit(job, ranks, begun.Saved, fitWorkers: fitWorkers, transport: TransportKind.Tcp));
    }

    [Theory]
    [InlineData(1)]
    [InlineData(2)]
    public void A_team_receives_the_forecasts_of_a_single_series(int fitWorkers)
    {
        TaskOptions job = ForecastOf(Write("sales.csv", Sales(1, 150)));

        AssertSame(Fit(job, 1), Fit(job, 3, fitWorkers: fitWorkers));
    }

    [Theory]
    [InlineData(3, 1)]
    [InlineData(5, 2)]
    [Trait("Duration", "Long")]
    public void Candidates_side_by_side_give_the_same_blend_also_after_resuming(int ranks, int fitWorkers)
    {
        string data = table.Write(2, rows: 300, columns: "amount,city,level,when");
        TaskOptions job = new() { Data = data, Target = "y", Model = "auto", TimeColumn = "when", MaxSmallRows = 0 };

        Fitted begun = Fit(job, ranks, steps: 2, fitWorkers: fitWorkers);
        Fitted resumed = Fit(job, ranks, begun.Saved, fitWorkers: fitWorkers);

        Assert.Equal(Fit(job, 1).Parts, resumed.Parts, static (a, b) => Math.Abs(a - b) < 1e-3);
    }

    [Theory]
    [InlineData("f1", 3)]
    [InlineData("mae", 11)]
    public void Weights_and_a_metric_give_the_same_trees_also_after_resuming(string metric, int ranks)
    {
        var random = new Random(1);
        IEnumerable<string> rows = from day in Enumerable.Range(0, 500)
                                   let y = (day % 17) + (20 * random.NextDouble())
                                   select $"{day},{day % 17}.5,{(metric == "mae" ? y : y > 24 ? 1 : 0)},{day / 50 * random.NextDouble()}";
        TaskOptions job = TreesOn(Write("days.csv", ["day,x,y,w", .. rows]));
        job = job with { TimeColumn = "day", WeightColumn = "w", Metric = metric };

        AssertSame(Fit(job, 1), Fit(job, 2, Fit(job, ranks, steps: 2).Saved));
    }

    [Fact]
    public void Boosters_that_overlap_share_one_number_of_threads()
    {
        using var first = new LightGbmThreads(wanted: 1);
        using var second = new LightGbmThreads(wanted: first.Count + 7);

        Assert.Equal(first.Count, second.Count);
    }

    [Fact]
    public void A_rank_whose_rows_all_decide_the_stopping_gets_rows_from_the_others()
    {
        string data = Write("days.csv", ["day,x,y", .. Enumerable.Range(0, 500).Select(static day => $"{day},{day % 17}.5,{day % 34}.5")]);
        TaskOptions job = TreesOn(data) with { TimeColumn = "day", Trees = 2 };

        AssertSame(Fit(job, 1), Fit(job, 11));
    }

    [Fact]
    public void Sorted_counts_are_shared_fairly_for_an_objective_of_LightGBM()
    {
        string data = Write("counts.csv", ["x,y", .. Enumerable.Range(0, 600).Select(static x => $"{x}.5,{Math.Max(0, x - 400)}")]);
        TaskOptions job = TreesOn(data, "objective=poisson") with { Goal = "regression" };

        // Two of the three ranks own only zeros.
        Assert.Equal(1, Fit(job, 3).Score.Metrics["rmse"] / Fit(job, 1).Score.Metrics["rmse"], 0.05);
    }

    [Fact]
    public void More_ranks_than_rows_give_the_same_trees()
    {
        TaskOptions job = TreesOn(Write("tiny.csv", ["x,y", "1.5,1.5", "2.5,2.5", "3.5,7.5", "4.5,9.5"])) with { Goal = "regression" };

        Assert.Equal(Fit(job, 1).Trees, Fit(job, 4).Trees);
    }

    [Theory]
    [InlineData("when", 4, Traits = ["Duration", "Long"])]
    [InlineData(null, 1)]
    public void A_blend_has_the_same_candidates_and_weights(string? time, int candidates)
    {
        string data = table.Write(2, rows: 300, columns: "amount,city,level,when");
        TaskOptions job = new() { Data = data, Target = "y", Model = "auto", TimeColumn = time, MaxSmallRows = 0 };

        Fitted one = Fit(job, 1, steps: candidates), two = Fit(job, 2, Fit(job, 3, steps: 1).Saved, candidates - 1);

        Assert.InRange(two.Owned.Max(), 110, 130);
        Assert.Equal(one.Parts, two.Parts, static (a, b) => Math.Abs(a - b) < 1e-3);
    }

    [Theory]
    [InlineData(12, 70)]
    [InlineData(1, 150, Traits = ["Duration", "Long"])]
    public void Forecasts_are_the_same_on_any_ranks_also_after_resuming(int shops, int days)
    {
        TaskOptions job = ForecastOf(Write("sales.csv", Sales(shops, days)));

        Fitted one = Fit(job, 1), three = Fit(job, 3);

        Assert.Equal(one.Owned[0], three.Owned.Sum());
        Assert.InRange(three.Owned.Max(), 0, one.Owned[0] * (shops == 1 ? 1 : 0.4));
        AssertSame(one, three);
        Assert.Equal(one.Report, three.Report);
        Assert.Equal(one.Score.Charts!.ToJsonString(), three.Score.Charts!.ToJsonString());
        AssertSame(one, Fit(job, 2, Fit(job, 4, steps: 2).Saved));
    }

    [Fact]
    public void Divided_test_rows_with_new_inputs_score_as_they_do_alone()
    {
        string[] rows = File.ReadAllLines(table.Write(3));
        TaskOptions job = TreesOn(Write("a.csv", rows[..^50]));

        TaskScore alone = Fit(job with { TestData = Write("new.csv", [rows[0], .. rows[^50..]]) }, 1).Score;
        TaskScore mixed = Fit(job with { TestData = Write("mixed.csv", [rows[0], .. rows[^120..]]) }, 3).Score;

        Assert.Null(alone.UnseenMetrics);
        Assert.Equal(120, mixed.Rows);
        Assert.Equal(alone.Metrics.Values, mixed.UnseenMetrics!.Values, static (a, b) => Math.Abs(a - b) < 1e-9);
    }

    [Theory]
    [InlineData("count", null)]
    [InlineData("last", "sales")]
    public void Periods_with_equal_times_are_combined_alike_on_any_ranks(string kind, string? target)
    {
        string data = Write("sold.csv", Sales(3, 70)[..^1]);
        TaskOptions job = ForecastOf(data) with { Frequency = "day", PerPeriod = kind, Target = target, GroupColumn = null };

        AssertSame(Fit(job, 1), Fit(job, 3));
    }

    [Fact]
    public void Sums_reach_the_last_period_of_any_rank()
    {
        TaskOptions job = ForecastOf(Write("sold.csv", [.. Sales(3, 140), "0,2024-01-20,0,5,sun"])) with { Frequency = "week" };

        AssertSame(Fit(job, 1), Fit(job, 3));
    }

    [Fact]
    public void Test_data_continues_the_series_of_any_rank()
    {
        string[] rows = Sales(3, 70);
        ILookup<bool, string> sides = rows[1..].ToLookup(static row => row.Contains("2023-10", StringComparison.Ordinal));
        TaskOptions job =
            ForecastOf(Write("a.csv", [rows[0], .. sides[false]])) with { TestData = Write("b.csv", [rows[0], .. sides[true]]) };

        AssertSame(Fit(job, 1), Fit(job, 2));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task An_initial_model_continues_on_the_union_of_the_hosts_files(bool isForecast)
    {
        string[] rows = isForecast ? Sales(4, 70) : File.ReadAllLines(table.Write(0));
        string all = Write("all.csv", rows);
        string[] hosts = [Write("0.csv", rows[..50]), Write("1.csv", [rows[0], .. rows[50..]])];
        // Under rules 2 the trees learn the promotions, so early stopping keeps them.
        using var stored = new StoredRules(isForecast ? 2 : null);
        await TrainAsync(all, isForecast);
        var initial = InitialModel.Open(Path.Combine(table.Run, "model"));
        TaskOptions job = (isForecast ? ForecastOf(all) : TreesOn(all)) with { Initial = initial };

        Fitted union = Fit(job, 2, hosts: hosts);

        Assert.InRange(TreeText.Parse(union.Trees!).Trees.Count, 7, 8);
        AssertSame(Fit(job, 1), union);
    }

    [Fact]
    public async Task The_parts_of_a_forecast_equal_the_output_of_one_process()
    {
        string data = Write("sales.csv", [.. Sales(3, 70), "new,2023-10-01,0,5,rain"]), parts = table.PathOf("parts.csv");
        await TrainAsync(data, isForecast: true);
        using Predictor predictor = TrainedModel.LoadPredictor(table.Run);
        List<string> expected = [];
        predictor.Predict(data, table.PathOf("one.csv"), new() { Notice = expected.Add });
        double mae = predictor.Score(data).Metrics["mae"];

        Ranks.Run(5, TransportKind.InProcess, group =>
        {
            List<string> notices = [];
            Assert.Equal(4 * 3, group.Predict(predictor, data, parts, new() { Notice = notices.Add }));
            Assert.Equal(expected, notices);
            Assert.Equal(mae, group.Score(predictor, data).Metrics["mae"], 1e-12);
        });

        string[][] rows = [.. Directory.GetFiles(parts).Order().Select(static part => File.ReadAllLines(part)[1..])];
        Assert.Equal(File.ReadLines(table.PathOf("one.csv")).Skip(1), rows.SelectMany(static part => part));
        Assert.InRange(rows.Max(static part => part.Length), 3, 6);
    }

    [Fact]
    public void All_ranks_name_both_lines_of_a_time_that_two_of_them_have_read()
    {
        TaskOptions job = ForecastOf(Write("twice.csv", [.. ForecastTests.Sales(3, 20), "0,2023-08-12,0,1"]));

        Assert.All(
            Ranks.Outcomes(3, TransportKind.InProcess, group => new ForecastTask().Prepare(job with { Group = SharedReading.Of(group) })),
            static error => Assert.Matches(@"twice\.csv, line 62\b.*line 4\b", Assert.IsType<InvalidDataException>(error).Message));
    }

    private static TaskOptions TreesOn(string data, params string[] options) =>
        new() { Data = data, Target = "y", Model = "trees", Trees = 5, TreeOption = ["num_leaves=7", .. options], MaxSmallRows = 0 };

    private static TaskOptions ForecastOf(string data) =>
        TreesOn(data) with { Target = "sales", GroupColumn = "shop", TimeColumn = "day", Horizon = 3, KnownColumns = ["promo"] };

    // Shuffled, with gaps, a category and a series without sales.
    private static string[] Sales(int shops, int days)
    {
        string[] all = ForecastTests.Sales(shops, days), skies = ["sun", "rain", "", "fog"];
        string[] rows = [.. all[1..].Where(static (_, at) => at % 31 != 5).Select((row, at) => $"{row},{skies[at * at % 11 % 4]}")];
        new Random(1).Shuffle(rows);
        return [$"{all[0]},sky", .. rows, "closed,2023-08-10,0,,sun"];
    }

    private static void AssertSame(Fitted expected, Fitted actual)
    {
        Assert.Equal(expected.Trees, actual.Trees);
        Assert.Equal(expected.Description, actual.Description);
        Assert.Equal(expected.Checksum, actual.Checksum);
        Assert.Equal(expected.Score.Metrics.Values, actual.Score.Metrics.Values, static (a, b) => Math.Abs(a - b) < 1e-9);
    }

    // Returns the last rank's results.
    private static Fitted Fit(
        TaskOptions job, int ranks, byte[]? saved = null, int steps = int.MaxValue, string[]? hosts = null, int? fitWorkers = null,
        TransportKind transport = TransportKind.InProcess)
    {
        LearningTask task = job.Horizon is not null ? new ForecastTask() : job.Model == "auto" ? new AutoTask() : new TreeTask();
        var results = new Fitted[ranks];
        Ranks.Run(ranks, transport, group =>
        {
            ReadingGroup peers = hosts is null ? SharedReading.Of(group) : new SharedReading(group) { Host = (0, 1) };
            using TaskData data = task.Prepare(job with { Group = peers, Data = hosts?[group.Rank] ?? job.Data });
            data.LoadAsync(default).AsTask().GetAwaiter().GetResult();
            using var model = data.CreateModel(job.Model!);
            using var teams = FitTeams.Split(group, fitWorkers ?? ranks);
            using ILearner learner = task.Fit(new(data, model, group, saved, default) { Teams = teams });
            for (int step = 0; step < steps && !learner.IsFinished; step++) learner.Step();
            ModelDescription description = task.Calibrate(new(data, data.Describe(job.Model!), model, peers));
            results[group.Rank] = new(
                model is TreeModel trees ? string.Concat(trees.Format()) : null,
                [.. (model as BlendModel)?.Parts.SelectMany(static part => part.ValidationMetrics!.Values.Append(part.Weight)) ?? []],
                JsonSerializer.Serialize(description, ModelDescription.Json), task.Score(new(data, description, model, peers)),
                [.. data.Report], data.Identity.Checksum, peers.Concat(new TreeRows(data.Splits!.Train).Owned.Count), learner.Save());
        });
        return results[^1];
    }

    private string Write(string name, string[] lines) => TaskSamples.Lines(table.PathOf(""), name, lines);

    private Task<JsonElement> TrainAsync(string data, bool isForecast, params string[] more)
    {
        string options = isForecast
            ? "--task forecast --target sales --group-column shop --time-column day --horizon 3 --known-columns promo"
            : "--model trees --target y";
        return NewTaskTests.JsonAsync(["train", data, .. options.Split(' '), .. more, "--trees", "3", "--run-dir", table.Run]);
    }

    private sealed record Fitted(
        string? Trees, double[] Parts, string Description, TaskScore Score, string[] Report, uint? Checksum, int[] Owned, byte[] Saved);
}
