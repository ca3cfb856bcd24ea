using System.Globalization;
using System.Text.Json;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary><c>--weight-column</c>, <c>--metric</c>, and the loss that stops trees.</summary>
[Trait("Tier", "Full")]
public sealed class WeightAndMetricTests : IDisposable
{
    // For each run, fits LightGBM to the same rows with early stopping, and prints both numbers of rounds and the largest difference.
    private const string Oracle = """
        import json, sys, lightgbm as lgb, pandas as pd
        folder = sys.argv[1]
        train, valid, test = (pd.read_csv(f"{folder}/data/{name}.csv") for name in ("train", "validation", "test"))
        for run, (target, metric) in enumerate(case.split(":") for case in sys.argv[2:]):
            ours = lgb.Booster(model_file=f"{folder}/{run}/model/trees.txt")
            options = {**ours.params, "verbosity": -1, "num_threads": 1, "metric": metric, "early_stopping_round": 10}
            rows = lambda part, factor: lgb.Dataset(part[["a", "b"]], part[target], weight=factor * part.w / train.w[train.w > 0].mean())
            theirs = lgb.train(options, rows(train, 1), 100, [rows(valid, options.get("scale_pos_weight", 1) ** valid.y)])
            gap = abs(theirs.predict(test[["a", "b"]], num_threads=1) - ours.predict(test[["a", "b"]], num_threads=1)).max()
            print(json.dumps([theirs.best_iteration, ours.current_iteration(), gap]))
        """;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-weights-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("linear", null)]
    [InlineData("mlp", 2)]
    [InlineData("trees", 2)]
    [InlineData("auto", null, Traits = ["Duration", "Long"])]
    public async Task Models_learn_the_weighted_mean_and_predict_without_the_weights(string model, int? folds)
    {
        // The lines 10 x and -10 x with weights of 9 to 1 have the mean 8 x. Rows without weight have nonsense.
        IEnumerable<string> rows = from row in Enumerable.Range(0, 450)
                                   let x = (row / 3 / 75.0) - 1
                                   select (row % 3) switch { 0 => $"{x},{10 * x},0.009", 1 => $"{x},{-10 * x},0.001", _ => $"{x},30,0" };
        string output = Path.Combine(folder, "out.csv");
        JobSpec job = new() { Workload = Write("a.csv", ["x,y,w", .. rows]), Target = "y", WeightColumn = "w", RunDirectory = Run };

        TrainSummary run = await NewTaskTests.TrainAsync(job with { Model = model, Folds = folds, Epochs = model == "mlp" ? 30 : null });
        await NewTaskTests.JsonAsync("predict", Run, Write("new.csv", ["x", "0.5"]), "--output", output);

        Assert.Equal(4, double.Parse(File.ReadAllLines(output)[1], CultureInfo.InvariantCulture), 0.6);
        Assert.Equal(0.64, run.TestMetrics!["r2"], 0.05);
    }

    [Theory]
    [InlineData("y")]
    [InlineData("kind")]
    [InlineData("amount")]
    [Trait("Platform", "x64")]
    public async Task Whole_weights_score_like_repeated_rows(string target)
    {
        JobSpec job = JobOn(target) with { Model = "linear", Epochs = 3 };
        string test = Path.Combine(job.Workload!, "test.csv");
        string[] lines = File.ReadAllLines(test);
        string repeated =
            Write("repeated.csv", [lines[0][..^2], .. lines[1..].SelectMany(static line => Enumerable.Repeat(line[..^2], line[^1] - '0'))]);

        TrainSummary run = await NewTaskTests.TrainAsync(job);
        JsonElement expected = await NewTaskTests.JsonAsync("evaluate", Run, repeated);
        JsonElement evaluated = await NewTaskTests.JsonAsync("evaluate", Run, test);
        JsonElement exported = await NewTaskTests.JsonAsync("export", Run, "--output", Path.Combine(folder, "model.onnx"));
        TrainSummary next = await NewTaskTests.TrainAsync(job with { WeightColumn = null, InitFrom = Run, RunDirectory = Run + "2" });

        Assert.Contains("lacks the weight column", expected.GetProperty("notices").GetRawText(), StringComparison.Ordinal);
        foreach ((string name, double value) in run.TestMetrics!)
        {
            Assert.Equal(Of(expected.GetProperty("metrics")), value, 1e-5);
            Assert.Equal(Of(expected.GetProperty("baseline_metrics")), run.BaselineMetrics![name], 1e-5);
            Assert.Equal(value, Of(evaluated.GetProperty("metrics")), 1e-5);
            Assert.Equal(value, Of(exported.GetProperty("metrics").GetProperty("original")), 1e-5);
            Assert.Equal(value, next.InitialMetrics![name], 1e-5);

            double Of(JsonElement metrics) => metrics.GetProperty(name).GetDouble();
        }
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Weighted_trees_grow_and_stop_like_those_of_LightGBM_in_Python()
    {
        string? python = await Python.FindAsync("lightgbm", "pandas");
        Assert.SkipWhen(python is null, "no python3 on PATH has lightgbm and pandas (.ci/install puts one in artifacts/tools/bin)");
        (string Target, string? Metric, string Theirs, string Option)[] cases =
        [
            ("y", null, "binary_logloss", "seed=0"), ("y", "auc", "auc", "seed=0"), ("kind", null, "multi_logloss", "seed=0"),
            ("amount", "mae", "l1", "seed=0"), ("amount", null, "poisson", "objective=poisson"),
            ("amount", null, "quantile", "objective=quantile"), ("amount", "rmse", "rmse", "objective=tweedie"),
            ("y", null, "binary_logloss", "scale_pos_weight=8"), ("y", "auc", "auc", "scale_pos_weight=8"),
        ];
        foreach ((int run, (string target, string? metric, _, string option)) in cases.Index())
        {
            await NewTaskTests.TrainAsync(JobOn(target) with
            {
                Model = "trees",
                Metric = metric,
                Trees = 100,
                TreeOptions = ["num_leaves=4", "learning_rate=0.2", "min_sum_hessian_in_leaf=5", "early_stopping_round=10", option],
                RunDirectory = Path.Combine(folder, $"{run}"),
            });
        }

        (int code, string output, string errors) =
            await Python.RunAsync(python, ["-c", Oracle, folder, .. cases.Select(static one => $"{one.Target}:{one.Theirs}")]);

        Assert.True(code == 0, errors);
        Assert.All(output.Trim().Split('\n').Select(static line => JsonSerializer.Deserialize<double[]>(line)!), static result =>
        {
            Assert.Equal(result[0], result[1]);
            Assert.InRange(result[2], 0, 1e-4);
        });
    }

    [Theory]
    [InlineData("y", "f1")]
    [InlineData("y", "accuracy")]
    [InlineData("y", "auc")]
    [InlineData("amount", "mae")]
    public async Task The_epoch_and_the_threshold_are_the_best_for_the_metric(string target, string metric)
    {
        // A rate that keeps rising makes the steps differ in quality.
        JobSpec job = JobOn(target) with { Model = "linear", Epochs = 4, LearningRate = 3, WarmupSteps = 50 };
        job = job with { EvaluateEvery = 2, ValidationMetrics = true };

        double plain = (await NewTaskTests.TrainAsync(job)).ValidationMetrics![metric];
        double chosen = (await NewTaskTests.TrainAsync(job with { Metric = metric })).ValidationMetrics![metric];

        Assert.True(metric == "mae" ? chosen < plain : chosen > plain, $"{chosen} against {plain}");
    }

    [Theory]
    [InlineData("-1")]
    [InlineData("")]
    [InlineData("inf")]
    [InlineData("heavy")]
    public async Task A_bad_weight_is_refused_with_its_line_or_skipped(string weight)
    {
        string data = Write("a.csv", ["x,w,y", .. Enumerable.Range(0, 51).Select(row => $"{row}.5,{(row == 7 ? weight : "2")},{row}.25")]);
        string[] train = ["train", data, "--target", "y", "--weight-column", "w", "--max-steps", "1", "--run-dir", Run];

        await InProcess.RefusesAsync("…a.csv, line 9, column 'w': the weight is …", train);
        JsonElement run = await NewTaskTests.JsonAsync([.. train, "--skip-bad-rows"]);

        Assert.Contains("skipped 1 row", run.GetProperty("notices").GetRawText(), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("--target y --weight-column y", "--weight-column 'y' is also the --target…")]
    [InlineData("--target y --weight-column w", "the weight 'w' is 0 in all 40 training rows…")]
    [InlineData("--target y --metric auc", "--metric is auc…numbers in 'y'; choose one of: rmse, mae, r2")]
    [InlineData("--task anomaly --weight-column w", "--weight-column does not apply …")]
    [InlineData("--task anomaly --metric auc", "--metric does not apply …")]
    [InlineData("--target y --weight-column w --strategy federated", "…--weight-column …")]
    public Task Options_that_cannot_apply_are_refused(string options, string message)
    {
        string data = Write("a.csv", ["x,w,y", .. Enumerable.Range(0, 50).Select(static row => $"{row}.5,0,{row}.25")]);
        return InProcess.RefusesAsync(message, ["train", data, "--run-dir", Run, .. options.Split(' ')]);
    }

    private JobSpec JobOn(string target)
    {
        var random = new Random(1);
        string data = Directory.CreateDirectory(Path.Combine(folder, "data")).FullName;
        foreach (string split in (string[])["train", "validation", "test"])
        {
            Write($"data/{split}.csv", ["a,b,y,kind,amount,w", .. Enumerable.Range(0, 400).Select(_ => Row())]);
        }

        string[] others = [.. ((string[])["y", "kind", "amount"]).Except([target])];
        return new() { Workload = data, Target = target, Ignore = others, WeightColumn = "w", RunDirectory = Run };

        // The inputs are exact in float32.
        string Row()
        {
            (double a, double b) = (random.Next(32) / 32.0, random.Next(1 << 20) / (double)(1 << 20));
            double score = a + b + (2 * random.NextDouble());
            return $"{a},{b},{(score > 2.4 ? 1 : 0)},{(int)(score * 0.75)},{Math.Exp(score)},{random.Next(a > 0.5 ? 9 : 3)}";
        }
    }

    private string Write(string name, string[] lines)
    {
        File.WriteAllLines(Path.Combine(folder, name), lines);
        return Path.Combine(folder, name);
    }
}
