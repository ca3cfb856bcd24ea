using System.Text.Json;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Driver;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Storage;
using Skein.Data.Tests;
using Skein.Edge;
using Skein.Workloads.Anomalies;
using Skein.Workloads.Tasks;
using static System.FormattableString;
using static Skein.Cli.Tests.AnomalyTests;

namespace Skein.Cli.Tests;

/// <summary>Detectors of several machines with their own levels, cycles and counters.</summary>
[Trait("Tier", "Full")]
public sealed class AnomalySeriesTests(Detector files) : IClassFixture<Detector>
{
    private const string Columns = "time,site,unit,heat,flow,total";
    private const int Trained = 28 * 24, Week = 7 * 24;

    [Theory]
    [InlineData(true, "--precision bf16", Traits = ["Duration", "Long"])]
    [InlineData(false, "--window 6")]
    [Trait("Platform", "x64")]
    public async Task A_value_is_judged_by_its_machine_and_time_of_week(bool isUnix, string options)
    {
        string run = files.PathOf($"fleet-{isUnix}"), onnx = run + ".onnx";
        await NewTaskTests.JsonAsync([
            "train", files.Write("fleet.csv", Fleet(0, Trained, isUnix), Columns), "--task", "anomaly", "--time-column", "time",
            "--group-column", "site", "--group-column", "unit", "--epochs", "6", "--run-dir", run, .. options.Split(' '),
        ]);
        const int Monday = Trained + Week;
        string[] normal = [.. Fleet(Trained, Week, isUnix), $"{Time(Monday, isUnix)},new,0,250,5,0"];

        // Another machine's level; a working hour's level at night, and on Saturday; an unseen machine far from all levels.
        string[] odd =
        [
            $"{Time(Monday, isUnix)},s0,0,200,5,0", $"{Time(Monday, isUnix)},s0,1,220,5,0",
            $"{Time(Monday + (5 * 24) + 12, isUnix)},s1,0,320,5,0", $"{Time(Monday, isUnix)},new,1,2000,5,0",
        ];
        string later = files.Write("later.csv", [.. normal, .. odd], Columns);
        Dictionary<string, string>[] rows = await PredictAsync(run, later);
        double[] alarms = Array.ConvertAll(rows, static row => row["prediction"] == "true" ? 1.0 : 0);
        Assert.InRange(alarms[..normal.Length].Average(), 0, 0.03);
        Assert.InRange(alarms[..20].Sum(), 0, 1);
        Assert.Equal([0, 1, 1, 1, 1], alarms[^5..]);
        Assert.All(
            await PredictAsync(run, files.Write("odd.csv", odd, Columns), "--explain"),
            static row => Assert.InRange(Number(row["contribution_heat"]) / Number(row["score"]), 0.9, 1.1));

        string report = (await NewTaskTests.JsonAsync("export", run, "--output", onnx)).GetRawText();
        Assert.Equal(isUnix, report.Contains("training rows, which anyone", StringComparison.Ordinal));
        using var edge = EdgePredictor.Open(onnx);
        EdgeSeries? series = isUnix ? null : new(edge);
        foreach ((string line, Dictionary<string, string> row) in normal.Concat(odd).Zip(rows))
        {
            var cells = Columns.Split(',').Zip(line.Split(',')).ToDictionary(static c => c.First, static c => (object?)c.Second);
            double score = Number(row["score"]);
            Assert.Equal(score, (series?.Predict(cells) ?? edge.Predict(cells)).Value!.Value, 1e-4 * Math.Max(1, score));
        }

        if (series is not null) return;

        string bare = files.Write("bare.csv", ["250,5"], "heat,flow");
        await InProcess.RefusesAsync("…'site'…", ["predict", run, bare, "--output", bare + ".out.csv"]);
        Assert.Throws<InvalidDataException>(() => EdgePredictor.Open<Sensors>(onnx));
        Assert.Throws<InvalidDataException>(() => edge.Predict(new Dictionary<string, object?> { ["heat"] = 2000, ["flow"] = 5 }));
    }

    [Fact]
    public void Test_data_needs_the_machine_and_the_time_except_in_a_stored_run()
    {
        string file = files.Write("tested.csv", Fleet(0, Week, isUnix: false), Columns);
        string test = files.Write("sensors.csv", ["100,5", "200,5"], "heat,flow");
        var job = new TaskOptions { Data = file, TestData = test, TimeColumn = "time", GroupColumn = "site,unit", Ignore = ["total"] };
        TablePlan plan = new AnomalyTask().PlanTable(job), stored = plan with { FollowsEachSeries = false };

        InvalidDataException error =
            Assert.Throws<InvalidDataException>(() => PreparedTable.Prepare(plan, job.OpenTables(plan), ReadingGroup.Alone));

        Assert.Contains("'site'", error.Message, StringComparison.Ordinal);
        Assert.All(
            ThreadGroup.Run(2, group => PreparedTable.Prepare(stored, job.OpenTables(stored), group)),
            static prepared => Assert.Equal(["flow", "heat"], prepared.Preprocessor.Columns.Select(static column => column.Name)));
    }

    [Theory]
    [InlineData("")]
    [InlineData("--window 3")]
    [Trait("Platform", "x64")]
    public async Task A_lone_counter_is_scored_by_its_changes(string options)
    {
        const int Leak = 900;
        var random = new Random(1);
        int total = 0;
        IEnumerable<int> totals = Enumerable.Range(0, 1000).Select(at => total += at == Leak ? 900 : random.Next(50, 150));
        string[] rows = [.. totals.Select(static tenths => Invariant($"{tenths / 10.0}"))];
        string run = files.PathOf($"meter{options.Length}"), onnx = run + ".onnx";

        JsonElement summary = await NewTaskTests.JsonAsync([
            "train", files.Write("meter.csv", rows[..700], "kwh"), "--task", "anomaly", "--epochs", "10", "--run-dir", run,
            .. options.Split(' ', StringSplitOptions.RemoveEmptyEntries),
        ]);

        Dictionary<string, string>[] later = await PredictAsync(run, files.Write("meter-later.csv", rows[700..], "kwh"));
        Assert.Equal(210, summary.GetProperty("test_rows").GetInt32());
        Assert.InRange(later.Count(static row => row["prediction"] == "true"), 1, 15);
        Assert.Equal(("false", "true"), (later[0]["prediction"], later[Leak - 700]["prediction"]));

        await NewTaskTests.JsonAsync("export", run, "--output", onnx);
        using var edge = EdgePredictor.Open(onnx);
        var series = new EdgeSeries(edge);
        foreach ((string line, double score) in rows[700..].Zip(later.Select(static row => Number(row["score"]))))
        {
            Assert.Equal(score, series.Predict(new Dictionary<string, object?> { ["kwh"] = line }).Value!.Value, 1e-4 * Math.Max(1, score));
        }
    }

    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    public void The_end_of_each_machine_is_held_out_without_a_time_column(int ranks)
    {
        var random = new Random(1);
        int[] lengths = [100, 200, 50, 150];
        IEnumerable<string> rows =
            lengths.SelectMany((length, machine) => Enumerable.Range(0, length).Select(_ => Invariant($"m{machine},{Normal(random)}")));
        var job = new TaskOptions { Data = files.Write("sorted.csv", rows, "machine,heat"), GroupColumn = "machine", Window = 5 };
        TablePlan plan = new AnomalyTask().PlanTable(job);

        RowRole[][] roles =
            ThreadGroup.Run(ranks, group => TablePreparation.Run(plan, job.OpenTables(plan), plan.Stages.Splitting, group).Split.Roles);

        Assert.Equal(
            lengths.SelectMany(static length => Enumerable.Range(0, length).Select(row => 10 * row >= 7 * length)),
            roles.SelectMany(static local => local).Select(static role => role == RowRole.Validation));
    }

    [Fact]
    public Task The_spike_model_is_not_tuned() => InProcess.RefusesAsync(
        "…--model spikes…skein evaluate…",
        [
            "tune", files.Write("tuned.csv", Fleet(0, 20, isUnix: false), Columns), "--task", "anomaly", "--model", "spikes",
            "--space", "seed=choice(0)", "--run-dir", files.PathOf("study"),
        ]);

    [Fact]
    public void Ranks_fit_the_levels_and_store_the_rows_of_one_process()
    {
        string file = files.Write("divided.csv", Fleet(0, Week, isUnix: false), Columns);
        var options = new TaskOptions { Data = file, Goal = "anomaly", TimeColumn = "time", GroupColumn = "site,unit", MaxSmallRows = 99 };
        byte[][] expected = Buffers(ReadingGroup.Alone);

        Assert.Equal(6, expected.Length);
        Assert.All(ThreadGroup.Run(3, Buffers), found => Assert.Equal(expected, found));

        byte[][] Buffers(ReadingGroup group)
        {
            using TaskData data = new AnomalyTask().Prepare(options with { Group = group });
            Assert.True(data.LoadAsync(CancellationToken.None).AsTask().Wait(TimeSpan.FromMinutes(2), CancellationToken.None));
            using var model = data.CreateModel(AnomalyTask.Model);
            return [.. model.buffers().Select(static buffer => buffer.bytes.ToArray())];
        }
    }

    [Theory]
    [InlineData(1, false)]
    [InlineData(3, false)]
    [InlineData(3, true)]
    public void Counters_are_left_out_but_other_ordered_numbers_are_not(int ranks, bool isShuffled)
    {
        var random = new Random(1);
        double[] sorted = [.. Enumerable.Range(0, 600).Select(_ => Normal(random)).Order()];
        string[] rows = [.. sorted.Select(_ => random.NextDouble()).Select((noise, at) =>
            Invariant($"{at},m{at % 3},{at + noise},{(at % 3 * 1000) + at + noise},{(at % 170) + noise},{at / 9 * 0.5},{-at - noise},")
            + Invariant($"{at % 24},{Math.Sin(at / 20.0)},{at + (50 * noise)},{(isShuffled ? noise : sorted[at])}"))];
        if (isShuffled) random.Shuffle(rows);
        string file = files.Write("counters.csv", rows, "tick,machine,total,own,reset,paused,falling,hour,wave,drifting,sorted");
        TablePlan plan = new AnomalyTask().PlanTable(new() { Data = file, TimeColumn = isShuffled ? "tick" : null });

        Assert.All(
            ThreadGroup.Run(ranks, group => PreparedTable.Prepare(plan, new(Table.Open(file)), group).Preprocessor),
            static fitted => Assert.Equal(["drifting", "hour", "machine", "sorted", "wave"], fitted.Columns.Select(static c => c.Name)));
    }

    // Four machines, 100 degrees apart, which are 20 degrees warmer in working hours. The last works at night instead.
    private static IEnumerable<string> Fleet(int start, int hours, bool isUnix)
    {
        var random = new Random(start);
        return from hour in Enumerable.Range(start, hours)
               from machine in Enumerable.Range(0, 4)
               let works = hour % Week < 5 * 24 && (hour % 24 is >= 8 and < 18) == (machine < 3)
               select Invariant($"{Time(hour, isUnix)},s{machine / 2},{machine % 2},")
                   + Invariant($"{(100 * (machine + 1)) + (works ? 20 : 0) + Normal(random):F2},{5 + Normal(random):F2},")
                   + Invariant($"{(machine * 5000) + hour + random.NextDouble():F1}");
    }

    // From a Monday.
    private static string Time(int hour, bool isUnix)
    {
        DateTimeOffset time = new DateTimeOffset(2024, 1, 1, 0, 0, 0, TimeSpan.Zero).AddHours(hour);
        return isUnix ? Invariant($"{time.ToUnixTimeSeconds()}") : Invariant($"{time:s}");
    }

    private sealed record Sensors(double Heat, double Flow);
}
