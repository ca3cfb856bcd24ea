using System.Globalization;
using System.Text.Json;
using Skein.Cli.Tests.Faults;
using Skein.Data.Prediction;
using Skein.Edge;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

[Trait("Tier", "Full")]
public sealed class RecommendTests : IDisposable
{
    private const string Header = "user,item,count,day";

    private static readonly Purchase[] Purchases = Generate();

    private readonly string folder = Directory.CreateTempSubdirectory("skein-recommend-").FullName;

    private static Purchase[] Early => [.. Purchases.Where(static row => row.Day < 80)];

    private static Purchase[] Late => [.. Purchases.Where(static row => row.Day >= 80)];

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(5)]
    [InlineData(35)]
    public async Task A_step_equals_the_dense_solution_in_float64(int factors)
    {
        string[] common = ["--target", "count", "--test-data", Write("late.csv", Late), "--factors", $"{factors}", "--confidence", "3"];
        await TrainAsync(Early, "two", [.. common, "--iterations", "2"]);
        JsonElement three = await TrainAsync(Early, "three", [.. common, "--iterations", "3"]);

        using var scope = NewDisposeScope();
        DenseModel before = DenseModel.Load(PathOf("two")), after = DenseModel.Load(PathOf("three"));
        Tensor weights = before.WeightsOf(Early), users = before.Solve(weights, before.Factors), items = before.Solve(weights.t(), users);
        Assert.InRange(items.abs().max().item<double>(), 0.1, 10);
        Assert.InRange((items - after.Factors).abs().max().item<double>(), 0, 1e-5);

        Tensor confidence = before.ConfidenceOf(weights), wanted = (weights > 0).to(float64);
        Tensor loss = (confidence * (wanted - users.mm(items.t())).square()).sum()
            + (before.Penalty * (users.square().sum() + items.square().sum()));
        Assert.Equal((loss / (confidence * wanted).sum()).item<double>(), three.GetProperty("train_loss").GetDouble(), 1e-5);
    }

    [Fact]
    public async Task The_metrics_equal_those_of_the_predicted_lists_and_of_the_popular_items()
    {
        Purchase[] late = [.. Late, new("stranger", "003", 1, 90), new("u1", "unreleased", 1, 90)];
        string test = Write("late.csv", late);
        JsonElement run = await TrainAsync(Early, "run", "--test-data", test);
        ILookup<string, Line> lists = await PredictAsync(PathOf("run"), Write("history.csv", [.. Early, new("stranger", "", 1, 0)]));
        JsonElement evaluated = await NewTaskTests.JsonAsync("evaluate", PathOf("run"), test, "--history", PathOf("run.csv"));

        ILookup<string, string> seen = Early.ToLookup(static row => row.User, static row => row.Item);
        ILookup<string, string> hidden = late.Select(static row => (row.User, row.Item)).Distinct()
            .Where(row => !seen[row.User].Contains(row.Item)).ToLookup(static row => row.User, static row => row.Item);
        Assert.Equal(hidden.Sum(static user => user.Count()), run.GetProperty("test_rows").GetInt32());
        Check(user => lists[user].Select(static line => line.Item), run.GetProperty("test_metrics"), evaluated.GetProperty("metrics"));
        Check(
            user => ByPopularity(Early).Except(seen[user]), run.GetProperty("baseline_metrics"), evaluated.GetProperty("baseline_metrics"));
        Assert.True(Metric(run, "test_metrics") > 1.5 * Metric(run, "baseline_metrics"));

        void Check(Func<string, IEnumerable<string>> listOf, params JsonElement[] reported)
        {
            double ndcg = hidden.Average(user =>
                listOf(user.Key).Take(10).Select((item, place) => user.Contains(item) ? 1 / Math.Log2(place + 2) : 0).Sum()
                / user.Take(10).Select(static (_, place) => 1 / Math.Log2(place + 2)).Sum());
            double recall = hidden.Average(user => listOf(user.Key).Take(10).Intersect(user).Count() / (double)user.Count());
            Assert.All(reported, metrics => Assert.Equal(ndcg, metrics.GetProperty("ndcg_at_10").GetDouble(), 1e-9));
            Assert.All(reported, metrics => Assert.Equal(recall, metrics.GetProperty("recall_at_10").GetDouble(), 1e-9));
        }
    }

    [Fact]
    public async Task New_users_are_folded_in_by_the_model_and_by_its_export()
    {
        await TrainAsync(Early, "run", "--target", "count", "--test-data", Write("late.csv", Late), "--factors", "6");
        Purchase[] history =
            [new("NA", "003", 2, 0), new("NA", "007", 1, 0), new("NA", "003", 5, 0), new("NA", "3.0", 9, 0), new("01", "x", 1, 0)];
        await NewTaskTests.JsonAsync("export", PathOf("run"), "--output", PathOf("model.onnx"));

        ILookup<string, Line> lists = await PredictAsync(PathOf("run"), Write("history.csv", history), "--top", "4");
        using var edge = EdgeRecommender.Open(PathOf("model.onnx"));
        IReadOnlyList<Recommendation> served = edge.RecommendWeighted(history[..4].Select(static row => (row.Item, (float)row.Count)), 4);

        using var scope = NewDisposeScope();
        var model = DenseModel.Load(PathOf("run"));
        Purchase[] respelled = [.. history[..3], history[3] with { Item = "003" }];
        double[] scores = [.. model.Solve(model.WeightsOf(respelled), model.Factors).mm(model.Factors.t()).data<double>()];
        (string Item, double Score)[] best =
            [.. model.Items.Zip(scores).Where(static one => one.First is not ("003" or "007")).OrderByDescending(static one => one.Second)];
        Assert.Equal(["NA", "01"], lists.Select(static user => user.Key));
        Assert.Equal([1, 2, 3, 4], lists["NA"].Select(static line => line.Rank));
        Assert.Equal(best[..4], lists["NA"].Select(static line => (line.Item, line.Score)), AreAlike);
        Assert.Equal(best[..4], served.Select(static one => (one.Item, (double)one.Score)), AreAlike);
        Assert.Equal(ByPopularity(Early).Take(4), lists["01"].Select(static line => line.Item));
        Assert.Equal(ByPopularity(Early).Take(4), edge.Recommend([], 4).Select(static one => one.Item));
        Assert.Equal([model.Items[0]], edge.Recommend(model.Items[1..]).Select(static one => one.Item));
        Assert.Empty(edge.Recommend(model.Items));

        static bool AreAlike((string, double) a, (string, double) b) => a.Item1 == b.Item1 && Math.Abs(a.Item2 - b.Item2) < 1e-5;
    }

    [Fact]
    public async Task The_latest_interactions_do_not_reach_the_model_that_is_scored()
    {
        // A tenth of the pairs are first seen on day 200. One of that day's rows repeats an earlier pair.
        int pairs = Purchases.DistinctBy(static row => (row.User, row.Item)).Count();
        Purchase[] latest =
            [.. Enumerable.Range(0, (pairs / 9) + 2).Select(static row => new Purchase($"new{row}", $"00{row % 10}", 1, 200))];
        Purchase repeat = Purchases[0] with { Day = 200, Count = 50 };

        string[] columns = ["--time-column", "day", "--target", "count"];
        JsonElement run = await TrainAsync([.. latest, repeat, .. Purchases], "run", columns);
        JsonElement early = await TrainAsync(Purchases, "early", ["--test-data", Write("latest.csv", latest), .. columns]);

        Assert.Equal("time", run.GetProperty("validation").GetProperty("kind").GetString());
        Assert.Equal(latest.Length, run.GetProperty("test_rows").GetInt32());
        Assert.Equal(early.GetProperty("train_loss").GetDouble(), run.GetProperty("train_loss").GetDouble());
        Assert.Equal(Metric(early, "test_metrics"), Metric(run, "test_metrics"), 1e-9);
    }

    [Fact]
    public async Task The_saved_model_learns_the_latest_interactions_and_later_scores_leave_them_out()
    {
        // Only new users buy the new items.
        Purchase[] launch =
            [.. from user in Enumerable.Range(0, 30) from item in "abcd" select new Purchase($"n{user}", $"{item}", 1, 200)];
        Purchase[] rows = [.. Purchases, .. launch], next = [new("u1", "a", 1, 201), new("u2", "b", 1, 201)];
        JsonElement run = await TrainAsync(rows, "run", "--time-column", "day");
        ILookup<string, Line> lists = await PredictAsync(PathOf("run"), Write("history.csv", launch[1..4]));

        Assert.Equal(0, Metric(run, "test_metrics"));
        Assert.Contains("trained on the held-out", run.GetProperty("validation").GetProperty("note").GetString(), StringComparison.Ordinal);
        Assert.Equal("a", lists["n0"].First().Item);
        Assert.InRange(lists["n0"].First().Score, 0.2, 1);

        string[] retraining = ["--time-column", "day", "--init-from", PathOf("run"), "--iterations", "1"];
        JsonElement same = await TrainAsync(rows, "same", retraining), newer = await TrainAsync([.. rows, .. next], "newer", retraining);
        JsonElement own = await NewTaskTests.JsonAsync("evaluate", PathOf("run"), PathOf("run.csv"));
        JsonElement later = await NewTaskTests.JsonAsync("evaluate", PathOf("run"), PathOf("newer.csv"));

        Assert.Equal((2, 2), (newer.GetProperty("test_rows").GetInt32(), later.GetProperty("rows").GetInt32()));
        Assert.Equal([false, true, false, true, false], new[] { run, same, newer, own, later }.Select(WarnsOfLeak));
    }

    [Fact]
    public async Task Retraining_by_time_warns_that_a_random_split_has_learned_the_latest_interactions()
    {
        await TrainAsync(Purchases, "run", "--iterations", "1");
        Assert.True(WarnsOfLeak(await TrainAsync(Purchases, "again", "--time-column", "day", "--init-from", PathOf("run"))));
    }

    [Fact]
    public async Task Predicting_names_the_unused_columns_and_counts_the_users_without_a_positive_weight()
    {
        await TrainAsync(Purchases, "run", "--target", "count", "--iterations", "1");
        List<string> notices = [];
        using Predictor predictor = TrainedModel.LoadPredictor(PathOf("run"));

        predictor.Predict(Write("history.csv", [new("a", "003", 0, 1)]), PathOf("top.csv"), new() { Notice = notices.Add });

        Assert.Equal(["not used: 'day'", "1 user has no known item, and will get the popular ones"], notices);
    }

    [Fact]
    public Task A_column_with_the_name_of_an_output_is_refused_before_training() => InProcess.RefusesAsync(
        "the predictions have a column 'rank' of their own: rename …",
        [
            "train", TaskSamples.Lines(folder, "ranks.csv", ["rank,item", "a,b", "c,d"]), "--user-column", "rank", "--item-column", "item",
            "--run-dir", PathOf("run"),
        ]);

    [Fact]
    public async Task The_order_of_the_rows_changes_nothing_and_evaluating_repeats_the_runs_score()
    {
        JsonElement run = await TrainAsync(Purchases, "run", "--target", "count");
        JsonElement reversed = await TrainAsync([.. Enumerable.Reverse(Purchases)], "reversed", "--target", "count");
        JsonElement evaluated = await NewTaskTests.JsonAsync("evaluate", PathOf("run"), PathOf("reversed.csv"));

        Assert.Equal(run.GetProperty("parameter_checksum").GetString(), reversed.GetProperty("parameter_checksum").GetString());
        Assert.Equal(Metric(run, "test_metrics"), Metric(evaluated, "metrics"), 1e-9);
    }

    [Fact]
    public async Task Workers_that_divide_several_files_resume_one_workers_run_to_the_same_bits()
    {
        JsonElement whole = await TrainAsync(Purchases, "whole", "--time-column", "day");
        Directory.CreateDirectory(PathOf("parts"));
        foreach ((int part, Purchase[] rows) in Purchases.Chunk(250).Index()) Write($"parts/{part}.csv", rows);
        await TrainAsync(Purchases, "run", "--time-column", "day", "--max-steps", "3", "--checkpoint-every", "3");

        var job = new JobSpec
        {
            Workload = PathOf("parts"),
            UserColumn = "user",
            ItemColumn = "item",
            TimeColumn = "day",
            Resume = true,
            RunDirectory = PathOf("run"),
        };
        TrainSummary resumed = await ThreadCluster.TrainAsync(job, workers: 3);

        Assert.Equal((3, whole.GetProperty("parameter_checksum").GetString()), (resumed.ResumedFromStep, resumed.ParameterChecksum));
        Assert.Equal(Metric(whole, "test_metrics"), resumed.TestMetrics!["ndcg_at_10"], 1e-9);
    }

    [Fact]
    public async Task Ranks_predict_even_shares_of_the_users_in_the_order_of_the_file_and_merge_their_scores()
    {
        await TrainAsync(Early, "run", "--target", "count", "--factors", "4");
        Purchase[] rows = [.. Purchases.OrderBy(static row => row.Day), new("é", "", 1, 0), new("b", "x", 1, 0), new("c", "y", 1, 0)];

        Assert.All(DividedPredictions.AssertSameRows(PathOf("run"), Write("all.csv", rows)), static part => Assert.InRange(part, 300, 310));
        Assert.Equal([0, 0, 10], DividedPredictions.AssertSameRows(PathOf("run"), Write("one.csv", rows[..1])).Order());
        DividedPredictions.AssertSameScore(PathOf("run"), PathOf("run.csv"), new());
        DividedPredictions.AssertSameScore(PathOf("run"), Write("late.csv", Late), new() { History = PathOf("run.csv") });
    }

    [Fact]
    public async Task Retraining_learns_new_users_and_items_and_keeps_the_absent_items()
    {
        await TrainAsync(Purchases, "run", "--factors", "8");
        Purchase[] month =
            [.. Purchases.Select(static row => row with { User = $"new {row.User}", Item = row.Item == "004" ? "fresh" : row.Item })];

        JsonElement again = await NewTaskTests.JsonAsync(
            "train", Write("month.csv", month), "--init-from", PathOf("run"), "--run-dir", PathOf("again"));

        using var scope = NewDisposeScope();
        DenseModel before = DenseModel.Load(PathOf("run")), after = DenseModel.Load(PathOf("again"));
        Assert.Equal([.. before.Items, "fresh"], after.Items);
        Assert.Equal(before.Factors[4].data<double>(), after.Factors[4].data<double>());
        // The new item has the old one's buyers.
        Assert.InRange(nn.functional.cosine_similarity(after.Factors[-1], after.Factors[4], dim: 0).item<double>(), 0.8, 1);
        Assert.True(Metric(again, "initial_metrics") > Metric(again, "baseline_metrics"));
    }

    [Theory]
    [InlineData("u,i,-1,1", "--target count", "…, line 3, column 'count': the cell is '-1', but must be …--skip-bad-rows)")]
    [InlineData(",i,1,1", "", "…, line 3, column 'user': the cell is empty…")]
    [InlineData("u,i,1,1", "--time-column day", "--time-column 'day' has one value in …")]
    [InlineData("a,b,1,1", "", "… has 1 pair of a user and an item, too few …")]
    [InlineData("u,i,1,1", "--target user", "the column 'user' is named twice…")]
    [InlineData("u,i,1,1", "--folds 3", "--folds does not apply to …")]
    public async Task Bad_input_is_refused_before_anything_is_written(string row, string options, string message)
    {
        await InProcess.RefusesAsync(message,
        [
            "train", TaskSamples.Lines(folder, "bad.csv", [Header, "a,b,1,1", row]), "--task", "recommend", "--user-column", "user",
            "--item-column", "item", "--run-dir", PathOf("run"), .. options.Split(' ', StringSplitOptions.RemoveEmptyEntries),
        ]);
        Assert.False(Directory.Exists(PathOf("run")));
    }

    [Fact]
    public async Task Skipped_rows_leave_the_model_of_the_others()
    {
        JsonElement clean = await TrainAsync(Purchases, "clean", "--target", "count");
        List<string> lines = [.. File.ReadLines(PathOf("clean.csv"))];
        lines.InsertRange(40, ["u1,001,many,1", "u1,,1,1", "u2,002,-3,1", "u3,003,,1"]);

        JsonElement run = await NewTaskTests.JsonAsync(
            "train", TaskSamples.Lines(folder, "dirty.csv", lines), "--user-column", "user", "--item-column", "item", "--target", "count",
            "--skip-bad-rows", "--run-dir", PathOf("run"));

        Assert.Equal(clean.GetProperty("parameter_checksum").GetString(), run.GetProperty("parameter_checksum").GetString());
    }

    internal static string WritePurchases(string folder) => Write(folder, "purchases.csv", Purchases);

    // Each user mostly buys from one of four groups of items, and some pairs repeat.
    private static Purchase[] Generate()
    {
        var random = new Random(1);
        return
        [
            .. from user in Enumerable.Range(0, 90)
               from purchase in Enumerable.Range(0, user == 0 ? 300 : 12)
               let item = user == 0 || random.Next(5) == 0 ? random.Next(70) : (user % 4 * 17) + random.Next(17)
               select new Purchase($"u{user}", $"{item:000}", 1 + random.Next(4), random.Next(100)),
        ];
    }

    private static IEnumerable<string> ByPopularity(Purchase[] rows) => rows.DistinctBy(static row => (row.User, row.Item))
        .CountBy(static row => row.Item).OrderByDescending(static item => item.Value)
        .ThenBy(static item => item.Key, StringComparer.Ordinal).Select(static item => item.Key);

    private static bool WarnsOfLeak(JsonElement result) =>
        result.TryGetProperty("warnings", out JsonElement all) && $"{all}".Contains("too good", StringComparison.Ordinal);

    private static double Metric(JsonElement result, string field) => result.GetProperty(field).GetProperty("ndcg_at_10").GetDouble();

    private static string Write(string folder, string name, Purchase[] rows) =>
        TaskSamples.Lines(folder, name, [Header, .. rows.Select(static row => $"{row.User},{row.Item},{row.Count},{row.Day}")]);

    private string Write(string name, Purchase[] rows) => Write(folder, name, rows);

    private string PathOf(string name) => Path.Combine(folder, name);

    private Task<JsonElement> TrainAsync(Purchase[] rows, string run, params string[] options) => NewTaskTests.JsonAsync(
    [
        "train", Write($"{run}.csv", rows), "--task", "recommend", "--user-column", "user", "--item-column", "item",
        "--run-dir", PathOf(run), .. options,
    ]);

    private async Task<ILookup<string, Line>> PredictAsync(string model, string history, params string[] options)
    {
        await NewTaskTests.JsonAsync(["predict", model, history, "--output", PathOf("top.csv"), .. options]);
        string[][] lines = [.. File.ReadLines(PathOf("top.csv")).Select(static line => line.Replace("\"", "").Split(','))];
        Assert.Equal(["user", "rank", "item", "score"], lines[0]);
        return lines[1..].ToLookup(
            static cells => cells[0],
            static cells => new Line(
                int.Parse(cells[1], CultureInfo.InvariantCulture), cells[2], double.Parse(cells[3], CultureInfo.InvariantCulture)));
    }

    private sealed record Purchase(string User, string Item, int Count, int Day);

    private sealed record Line(int Rank, string Item, double Score);

    /// <summary>A saved model, with the textbook's formulas over every pair of a user and an item.</summary>
    private sealed record DenseModel(string[] Items, Tensor Factors, double Confidence, double Penalty, double TypicalWeight)
    {
        public static DenseModel Load(string run)
        {
            using var model = TrainedModel.Load(run);
            return new(
                model.Description.Preprocessing!["items"].Deserialize<string[]>()!, model.Module.state_dict()["factors"].to(float64),
                Constant("confidence"), Constant("penalty"), Constant("typical_weight"));

            double Constant(string name) => (double)model.Description.Architecture.Options!["constants"]![name]!;
        }

        public Tensor WeightsOf(Purchase[] rows) => stack([.. rows.GroupBy(static row => row.User)
            .Select(user => tensor(Array.ConvertAll(Items, item => user.Sum(row => row.Item == item ? row.Count : 0.0))))]);

        public Tensor ConfidenceOf(Tensor weights) => 1 + (Confidence * (1 + (weights / TypicalWeight)).log2());

        public Tensor Solve(Tensor weights, Tensor other)
        {
            Tensor confidence = ConfidenceOf(weights);
            Tensor matrices = einsum("ro,oa,ob->rab", confidence, other, other) + (Penalty * eye(other.shape[1], dtype: float64));
            return linalg.solve(matrices, (confidence * (weights > 0)).mm(other).unsqueeze(2)).squeeze(2);
        }
    }
}
