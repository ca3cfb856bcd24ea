using System.Globalization;
using System.Text.Json;
using Skein.Data.Prediction;
using Skein.Data.Storage;
using Skein.Data.Tests;
using Skein.Edge;
using Skein.Workloads;
using Skein.Workloads.Anomalies;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests;

/// <summary><c>--task anomaly</c> on a table and on a series.</summary>
[Trait("Tier", "Full")]
public sealed class AnomalyTests(AnomalyTests.Detector detector) : IClassFixture<AnomalyTests.Detector>
{
    internal const string Header = "heat,pressure,speed,load,site,valve,score";
    internal const string Typical = "50,100,-10,-10,north,0,0";

    /// <summary>Rows that differ from <see cref="Typical"/> ones, each with the columns that may explain it.</summary>
    private static readonly (string Row, string[] Causes)[] Anomalies =
    [
        ("60,80,-10,-10,north,0,0", ["heat", "pressure"]), ("50,100,0,-10,north,0,0", ["speed"]),
        ("50,100,-10,-10,moon,0,0", ["site"]), ("50,100,-10,-10,north,0.01,0", ["valve"]),
        ("50,100,-10,-10,north,0,20", ["score"]), ("50,100,-10,-10,north,0,inf", ["score"]),
    ];

    [Fact]
    public async Task New_normal_rows_raise_the_requested_share_of_alarms()
    {
        string data = detector.Write("new.csv", NormalRows(3000, seed: 2));
        Dictionary<string, string>[] rows = await PredictAsync(await detector.RunAsync(), data);
        JsonElement result = await NewTaskTests.JsonAsync("evaluate", await detector.RunAsync(), data);

        double share = rows.Average(static row => row["prediction"] == "true" ? 1.0 : 0);
        Assert.InRange(share, Detector.Rate / 2, Detector.Rate * 2);
        Assert.Equal(share, result.GetProperty("metrics").GetProperty("false_alarm_rate").GetDouble(), 1e-12);
    }

    [Fact]
    public async Task Each_kind_of_anomaly_is_flagged_and_explained_but_a_missing_number_is_not()
    {
        string data = detector.Write("odd.csv", [Typical, "70,,-10,-10,north,0,0", .. Anomalies.Select(static one => one.Row)]);
        Dictionary<string, string>[] rows = await PredictAsync(await detector.RunAsync(), data, "--explain");

        Assert.Equal(["false", "false", .. Anomalies.Select(static _ => "true")], rows.Select(static row => row["prediction"]));
        Assert.Equal(0, Number(rows[1]["contribution_pressure"]));
        foreach ((Dictionary<string, string> row, (_, string[] causes)) in rows.Skip(2).Zip(Anomalies))
        {
            var shares = row.Where(static cell => cell.Key.StartsWith("contribution_", StringComparison.Ordinal))
                .ToDictionary(static cell => cell.Key["contribution_".Length..], static cell => Number(cell.Value));
            Assert.Equal(Number(row["score"]), shares.Values.Sum(), 1e-6);
            Assert.Contains(shares.Where(static share => share.Key != "base").MaxBy(static share => share.Value).Key, causes);
        }
    }

    [Fact]
    public async Task A_gap_in_one_of_many_columns_raises_alarms_and_a_rising_timestamp_does_not()
    {
        var random = new Random(6);
        string header = "sent,a,b,c,d,e,f,g,h,i,j,k,l", run = detector.PathOf("gap");
        string[] rows = [.. Enumerable.Range(0, 2020).Select(at => string.Join(',', [
            $"{1_700_000_000 + (60 * at) + random.Next(60)}",
            .. Enumerable.Range(0, 12).Select(column => Normal(random) + (column > 5 || (column == 0 && at >= 2000) ? 0 : Level()))
                .Select(static value => value.ToString("F3", CultureInfo.InvariantCulture)),
        ]))];
        await NewTaskTests.JsonAsync(
            "train", detector.Write("levels.csv", rows[..1000], header), "--task", "anomaly", "--false-alarm-rate", "0.05",
            "--epochs", "30", "--run-dir", run);

        string later = detector.Write("later.csv", rows[1000..], header);
        double[] alarms = Array.ConvertAll(await PredictAsync(run, later), static row => row["prediction"] == "true" ? 1.0 : 0);
        Assert.InRange(alarms[..1000].Average(), 0.025, 0.1);
        Assert.Equal(1, alarms[1000..].Average());

        int Level() => random.Next(3) == 0 ? 10 : -10;
    }

    [Theory]
    [InlineData("0", "1")]
    [InlineData("normal", "leak")]
    [InlineData("1", "-1")]
    public async Task Labels_give_the_metrics_of_the_written_predictions(string normal, string anomaly)
    {
        // Two of the labeled anomalies look normal.
        string[] labeled = [.. Anomalies.Select(static one => one.Row), Typical, Typical];
        string data = detector.Write(
            "labeled.csv", [.. labeled.Select(row => $"{row},{anomaly}"), .. NormalRows(200, seed: 3).Select(row => $"{row},{normal}")],
            Header + ",state");
        Dictionary<string, string>[] rows = await PredictAsync(await detector.RunAsync(), data);
        JsonElement metrics =
            (await NewTaskTests.JsonAsync("evaluate", await detector.RunAsync(), data, "--target", "state")).GetProperty("metrics");

        double[] scores = Array.ConvertAll(rows, static row => Number(row["score"]));
        double auc = scores[..8].Average(one => scores[8..].Average(other => one > other ? 1.0 : 0));
        int falseAlarms = rows[8..].Count(static row => row["prediction"] == "true");
        Assert.Equal(auc, metrics.GetProperty("auc").GetDouble(), 1e-9);
        Assert.Equal(12.0 / (8 + 6 + falseAlarms), metrics.GetProperty("f1").GetDouble(), 1e-9);
        Assert.Equal(falseAlarms / 200.0, metrics.GetProperty("false_alarm_rate").GetDouble(), 1e-9);
    }

    [Fact]
    public async Task Labels_that_were_trained_on_are_refused_with_the_remedy() => await InProcess.RefusesAsync(
        "'valve' is an input … train with --ignore valve",
        ["evaluate", await detector.RunAsync(), detector.Write("leak.csv", [Typical]), "--target", "valve"]);

    [Fact]
    [Trait("Platform", "x64")]
    public async Task An_edge_device_scores_like_the_model()
    {
        string onnx = detector.PathOf("detector.onnx");
        string[] lines = [Typical, "70,,-10,-10,north,0,0", ",,,,north,0,0", .. Anomalies[..^1].Select(static one => one.Row)];
        await NewTaskTests.JsonAsync("export", await detector.RunAsync(), "--output", onnx);
        Dictionary<string, string>[] expected = await PredictAsync(await detector.RunAsync(), detector.Write("edge.csv", lines));

        using var edge = EdgePredictor.Open(onnx);
        foreach ((string line, Dictionary<string, string> row) in lines.Zip(expected))
        {
            Prediction found = edge.Predict(Header.Split(',').Zip(line.Split(',')).ToDictionary(c => c.First, c => (object?)c.Second));
            Assert.Equal(row["prediction"], found.Label);
            Assert.Equal(Number(row["score"]), found.Value!.Value, 1e-4 * Math.Max(1, Number(row["score"])));
        }
    }

    [Fact]
    public async Task Retraining_keeps_the_rate_and_learns_a_new_category()
    {
        IEnumerable<string> rows = NormalRows(600, seed: 4).Select(static row => row.Replace("south", "moon", StringComparison.Ordinal));
        string run = detector.PathOf("retrained");
        JsonElement result = await NewTaskTests.JsonAsync(
            "train", detector.Write("march.csv", rows), "--init-from", await detector.RunAsync(), "--epochs", "20", "--run-dir", run);

        Assert.InRange(result.GetProperty("initial_metrics").GetProperty("false_alarm_rate").GetDouble(), 0.2, 0.5);
        Assert.Equal(Detector.Rate, AnomalySettings.Of(ModelFolder.Describe(run)).FalseAlarmRate);
        string data = detector.Write("sites.csv", ["50,100,-10,-10,moon,0,0", "50,100,-10,-10,mars,0,0"]);
        Assert.Equal(["false", "true"], (await PredictAsync(run, data)).Select(static row => row["prediction"]));
    }

    [Fact]
    public async Task A_window_finds_a_small_lasting_shift_beside_a_sensor_that_drifts()
    {
        var random = new Random(5);
        string[] rows = [.. Enumerable.Range(0, 1600).Select(at => string.Create(
            CultureInfo.InvariantCulture, $"{at},{(at / 100.0) + (Normal(random) / 10)},{Normal(random) + (at < 1500 ? 0 : 2)}"))];
        string run = detector.PathOf("series");
        await NewTaskTests.JsonAsync(
            "train", detector.Write("early.csv", rows[..1000], "second,heat,flow"), "--task", "anomaly", "--time-column", "second",
            "--window", "10", "--epochs", "30", "--run-dir", run);

        string all = detector.Write("all.csv", rows, "second,heat,flow");
        double[] alarms = Array.ConvertAll(await PredictAsync(run, all), static row => row["prediction"] == "true" ? 1.0 : 0);
        Assert.InRange(alarms[1000..1500].Average(), 0, 0.1);
        Assert.InRange(alarms[1510..].Average(), 0.9, 1);
        Assert.DoesNotContain(0, DividedPredictions.AssertSameRows(run, all));
    }

    [Fact]
    public async Task Ranks_evaluate_as_one_process_although_one_has_only_the_rare_label()
    {
        IEnumerable<string> rows = NormalRows(90, seed: 3).Select(static (row, at) => $"{row},{(at < 52 ? "a" : at < 88 ? "b" : "")}");
        string data = detector.Write("sorted.csv", rows, $"{Header},state");

        DividedPredictions.AssertSameScore(await detector.RunAsync(), data, new() { TargetColumn = "state" });
    }

    [Fact]
    public void Divided_rows_give_the_drift_the_threshold_and_the_score_of_all_rows()
    {
        var random = new Random(5);
        string[] rows = [.. Enumerable.Range(0, 900).Select(at => $"{at},{at + random.Next(99)}.5,{random.Next(99)}.5")];
        random.Shuffle(rows);
        string file = detector.Write("shuffled.csv", rows, "second,heat,flow");
        var options = new TaskOptions { Data = file, Goal = "anomaly", TimeColumn = "second", Window = 5, MaxSmallRows = 100 };
        using TaskData all = Load(ReadingGroup.Alone);
        using var model = all.CreateModel(AnomalyTask.Model);
        model.eval();
        (ModelDescription description, TaskScore whole) = Score(all);

        int[] owned = ThreadGroup.Run(3, group =>
        {
            using TaskData share = Load(group);
            (ModelDescription calibrated, TaskScore merged) = Score(share);
            Assert.Equal(description.ToJson(), calibrated.ToJson());
            Assert.Equal(whole.Metrics.Values, merged.Metrics.Values, static (a, b) => Math.Abs(a - b) < 1e-6);
            return share.Splits!.Train.ShareOf(ReadingGroup.Alone).Count;
        });

        Assert.Equal([210, 210, 210], owned);
        Assert.Contains("heat", AnomalySettings.Of(description).Drift.Keys);

        TaskData Load(ReadingGroup group)
        {
            TaskData data = new AnomalyTask().Prepare(options with { Group = group });
            Assert.True(data.LoadAsync(CancellationToken.None).AsTask().Wait(TimeSpan.FromMinutes(2), CancellationToken.None));
            return data;
        }

        (ModelDescription, TaskScore) Score(TaskData data)
        {
            var context = new ScoreContext(data, data.Describe(AnomalyTask.Model), model, data.Options.Group);
            context = context with { Description = data.Task.Calibrate(context) };
            return (context.Description, data.Task.Score(context));
        }
    }

    [Fact]
    public async Task Every_machine_is_trained_on_and_its_latest_rows_are_held_out()
    {
        var random = new Random(7);
        IEnumerable<string> rows = Enumerable.Range(0, 300).Select(at => $"{at / 3},m{at % 3},{(at % 3 * 5000) + random.Next(999)}");
        JsonElement result = await NewTaskTests.JsonAsync(
            "train", detector.Write("machines.csv", rows, "second,machine,heat"), "--task", "anomaly", "--time-column", "second",
            "--group-column", "machine", "--window", "3", "--epochs", "1", "--run-dir", detector.PathOf("machines"));

        Assert.Equal(90, result.GetProperty("validation").GetProperty("rows").GetInt32());
        Assert.DoesNotContain("\"machine\"", result.GetProperty("validation").GetRawText(), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("--task anomaly --target valve", "--target does not apply to …--ignore…")]
    [InlineData("--task anomaly --folds 3", "--folds does not apply to …")]
    [InlineData("--task anomaly --false-alarm-rate 0", "--false-alarm-rate …")]
    [InlineData("--target heat --false-alarm-rate 0.1", "--false-alarm-rate does not apply to …")]
    [InlineData("--target heat --false-alarm-rate 0.1 --strategy federated", "--false-alarm-rate needs --task anomaly…")]
    public Task An_option_that_would_be_ignored_is_refused(string options, string message) =>
        InProcess.RefusesAsync(message, ["train", detector.Write("refused.csv", NormalRows(20, seed: 1)), .. options.Split(' ')]);

    [Theory]
    [InlineData(999_999, 15, 1536)]
    [InlineData(1_000_000, 15, 12_288)]
    [InlineData(1_000_000, 100, 3072)]
    [InlineData(1_000_000, 2048, 1536)]
    public void Only_a_long_and_narrow_table_gets_a_larger_batch(int rows, int features, int batch) =>
        Assert.Equal(batch, AnomalyTask.GrowBatch(1536, rows, features));

    [Theory]
    [InlineData(100)]
    [InlineData(400)]
    [InlineData(5000)]
    public void The_threshold_of_exponential_scores_gives_the_requested_rate_on_average(int rows)
    {
        var random = new Random(rows);
        double[] rates = [.. Enumerable.Range(0, 100).Select(_ =>
        {
            var scores = new ScoreHistogram();
            for (int row = 0; row < rows; row++) scores.Add((float)(1 - Math.Log(1 - random.NextDouble())));
            return Math.Exp(1 - scores.Threshold(0.01));
        })];
        Assert.InRange(rates.Average(), 0.005, 0.015);
    }

    /// <summary>Makes up rows: the pressure follows the heat, speed and load form two clusters, and the valve is constant.</summary>
    internal static IEnumerable<string> NormalRows(int count, int seed)
    {
        var random = new Random(seed);
        for (int row = 0; row < count; row++)
        {
            double heat = 50 + (10 * Normal(random)), level = random.Next(3) == 0 ? 10 : -10;
            double? pressure = random.Next(10) == 0 ? null : (2 * heat) + (2 * Normal(random));
            string site = random.Next(3) == 0 ? "south" : "north";
            yield return string.Create(
                CultureInfo.InvariantCulture,
                $"{heat:F3},{pressure:F3},{level + Normal(random):F3},{level + Normal(random):F3},{site},0,{Normal(random):F3}");
        }
    }

    internal static async Task<Dictionary<string, string>[]> PredictAsync(string model, string data, params string[] options)
    {
        string output = Path.ChangeExtension(data, "out.csv");
        await NewTaskTests.JsonAsync(["predict", model, data, "--output", output, .. options]);
        string[][] lines = [.. File.ReadLines(output).Select(static line => line.Split(','))];
        return [.. lines.Skip(1).Select(cells => lines[0].Zip(cells).ToDictionary())];
    }

    internal static double Normal(Random random) =>
        Math.Sqrt(-2 * Math.Log(1 - random.NextDouble())) * Math.Cos(Math.Tau * random.NextDouble());

    internal static double Number(string cell) => double.Parse(cell, CultureInfo.InvariantCulture);

    /// <summary>A detector of <see cref="NormalRows"/>, which is trained once.</summary>
    public sealed class Detector : IDisposable
    {
        public const double Rate = 0.03;

        private readonly string folder = Directory.CreateTempSubdirectory("skein-anomaly-").FullName;
        private Task<JsonElement>? training;

        public string PathOf(string name) => Path.Combine(folder, name);

        public string Write(string name, IEnumerable<string> rows, string header = Header) =>
            TaskSamples.Lines(folder, name, rows.Prepend(header));

        public async Task<string> RunAsync()
        {
            await (training ??= NewTaskTests.JsonAsync(
                "train", Write("normal.csv", NormalRows(3000, seed: 1)), "--task", "anomaly", "--false-alarm-rate", "0.03",
                "--epochs", "20", "--run-dir", PathOf("run")));
            return PathOf("run");
        }

        public void Dispose() => Directory.Delete(folder, recursive: true);
    }
}
