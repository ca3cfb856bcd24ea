using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Plan;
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

        // Programs for release e6fa931b pass neither the machine nor the time.
        string[] blank = [",,,250,5,0", ",,,2000,5,0"];
        Dictionary<string, string>[] bare = await PredictAsync(run, files.Write("bare.csv", ["250,5", "2000,5"], "heat,flow"));
        Assert.Equal(["false", "true"], bare.Select(static row => row["prediction"]));
        Assert.Equal(await PredictAsync(run, files.Write("blank.csv", blank, Columns)), bare);
        using var typed = EdgePredictor.Open<Sensors>(onnx);
        double far = Number(bare[1]["score"]);
        Assert.Equal(far, typed.Predict(new Sensors(2000, 5)).Value!.Value, 1e-4 * far);
        Assert.Equal(far, edge.Predict(new Dictionary<string, object?> { ["heat"] = 2000, ["flow"] = 5 }).Value!.Value, 1e-4 * far);
    }

    [Fact]
    public void Test_data_may_lack_the_machine_and_the_time()
    {
        string file = files.Write("tested.csv", Fleet(0, Week, isUnix: false), Columns);
        string test = files.Write("sensors.csv", ["100,5", "200,5"], "heat,flow");
        var job = new TaskOptions { Data = file, TestData = test, TimeColumn = "time", GroupColumn = "site,unit", Ignore = ["total"] };
        TablePlan plan = new AnomalyTask().PlanTable(job);

        Assert.All(
            ThreadGroup.Run(2, group => PreparedTable.Prepare(plan, job.OpenTables(plan), group)),
            static prepared => Assert.Equal(["flow", "heat"], prepared.Preprocessor.Columns.Select(static column => column.Name)));
    }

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
