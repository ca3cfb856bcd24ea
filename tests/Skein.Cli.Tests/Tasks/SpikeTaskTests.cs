using Skein.Edge;
using static System.FormattableString;
using static Skein.Cli.Tests.AnomalyTests;

namespace Skein.Cli.Tests;

/// <summary><c>--task anomaly --model spikes</c>.</summary>
[Trait("Tier", "Full")]
public sealed class SpikeTaskTests(Detector files) : IClassFixture<Detector>
{
    // Two are close together, and the last is held out.
    private static readonly int[] Spikes = [20, 45, 48, 75];

    [Fact]
    public async Task It_flags_the_spikes_within_a_trend_and_the_default_model_names_it()
    {
        string data = files.Write("trend.csv", Trend(Spikes).Select(static value => Invariant($"{value:F3}")), "sales");
        string usual = files.PathOf("usual");
        (_, _, string[] notes) = await InProcess.RunAsync("train", data, "--task", "anomaly", "--epochs", "10", "--run-dir", usual);

        Assert.Contains(notes, static note => note.Contains("--model spikes", StringComparison.Ordinal));
        Assert.Equal(Spikes, Flagged(await PredictAsync(await TrainAsync(data), data)));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task New_rows_of_two_columns_raise_false_alarms_at_the_requested_rate(bool hasHeavyTail)
    {
        var random = new Random(2);
        string[] rows = [.. Enumerable.Range(0, 16_000).Select(row => Invariant($"{row + Normal(random):F3},{Noise():F3}"))];
        string run = await TrainAsync(files.Write($"tail-{hasHeavyTail}.csv", rows[..8000], "a,b"), "--false-alarm-rate", "0.02");

        Assert.InRange(Flagged(await PredictAsync(run, files.Write("later.csv", rows[8000..], "a,b"))).Length / 8000.0, 0.014, 0.028);

        double Noise() => hasHeavyTail ? Math.Exp(Normal(random)) : Normal(random);
    }

    [Fact]
    public async Task Each_series_has_its_own_trend_also_on_a_device()
    {
        double[] small = Trend(Spikes), large = Trend([]);
        string[] lines =
        [
            .. from day in Enumerable.Range(0, small.Length)
               from cells in new[] { Invariant($"a,{small[day]:F3}"), Invariant($"b,{-1000 * large[day]:F3}") }
               select Invariant($"{new DateOnly(2024, 1, 1).AddDays(day):O},{cells}"),
        ];
        string data = files.Write("shops.csv", lines, "day,shop,sales"), onnx = files.PathOf("shops.onnx");
        string run = await TrainAsync(data, "--time-column", "day", "--group-column", "shop");
        Dictionary<string, string>[] rows = await PredictAsync(run, data);
        Assert.Equal(Spikes.Select(static day => 2 * day), Flagged(rows));

        await NewTaskTests.JsonAsync("export", run, "--output", onnx);
        using var edge = EdgePredictor.Open(onnx);
        var series = new EdgeSeries(edge);
        foreach ((string[] cells, Dictionary<string, string> row) in lines.Select(static line => line.Split(',')).Zip(rows))
        {
            var reading = new Dictionary<string, object?> { ["day"] = cells[0], ["shop"] = cells[1], ["sales"] = cells[2] };
            Assert.Equal(Number(row["score"]), series.Predict(reading).Value!.Value, 1e-4);
        }
    }

    [Fact]
    public async Task The_limits_survive_resuming_and_retraining_on_few_rows()
    {
        var random = new Random(3);
        string data = files.Write("skewed.csv", Enumerable.Range(0, 900).Select(_ => Invariant($"{Math.Exp(Normal(random)):F3}")), "a");
        string run = await TrainAsync(data, "--checkpoint-every", "1");
        Dictionary<string, string>[] before = await PredictAsync(run, data);

        var resumed = await NewTaskTests.JsonAsync("train", data, "--task", "anomaly", "--model", "spikes", "--run-dir", run, "--resume");

        Assert.Equal(1, resumed.GetProperty("resumed_from_step").GetInt32());
        Assert.Equal(before, await PredictAsync(run, data));

        string retrained = await TrainAsync(files.Write("few.csv", File.ReadLines(data).Skip(1).Take(20), "a"), "--init-from", run);
        Assert.Equal(before, await PredictAsync(retrained, data));
    }

    [Fact]
    public async Task Resuming_with_another_rate_fits_the_limits_again()
    {
        var random = new Random(5);
        string[] rows = [.. Enumerable.Range(0, 900).Select(_ => Invariant($"{Math.Exp(Normal(random)):F3}"))];
        string data = files.Write("resumed.csv", rows, "a");
        await TrainAsync(data, "--checkpoint-every", "1");

        string resumed = await TrainAsync(data, "--checkpoint-every", "1", "--resume", "--false-alarm-rate", "0.1");
        string fresh = await TrainAsync(files.Write("fresh.csv", rows, "a"), "--false-alarm-rate", "0.1");

        Assert.Equal(await PredictAsync(fresh, data), await PredictAsync(resumed, data));
    }

    [Fact]
    public async Task Equal_readings_are_not_duplicates_and_a_new_level_is_not_unusual()
    {
        var random = new Random(4);
        string data = files.Write("rare.csv", Enumerable.Range(0, 1000).Select(_ => random.Next(30) == 0 ? "1" : "0"), "errors");
        string run = files.PathOf("rare"), later = files.Write("higher.csv", Enumerable.Repeat("500", 50), "errors");
        (_, _, string[] report) = await InProcess.RunAsync("train", data, "--model", "spikes", "--run-dir", run);
        (_, _, string[] notes) = await InProcess.RunAsync("predict", run, later, "--output", files.PathOf("higher.out.csv"));

        Assert.Contains(report, static line => line.Contains("700 training and 300 held-out rows", StringComparison.Ordinal));
        Assert.Empty(notes);
    }

    [Fact]
    public async Task Explaining_a_detector_names_the_command_that_can()
    {
        string data = files.Write("explained.csv", Trend([]).Select(static value => Invariant($"{value:F3}")), "sales");
        (int exitCode, _, string[] errors) = await InProcess.RunAsync("explain", await TrainAsync(data), data);

        Assert.Equal(2, exitCode);
        Assert.Contains(errors, static error => error.Contains("predict --explain", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData(100, "train --window 8", "pass at least 9")]
    [InlineData(100, "train --epochs 3", "--epochs does not apply")]
    [InlineData(9, "train", "has no series with more than 8 values")]
    [InlineData(100, "federated simulate", "only the model density in a federation")]
    public async Task What_it_cannot_use_is_refused(int rows, string command, string message)
    {
        string data = files.Write("refused.csv", Trend([]).Take(rows).Select(static one => Invariant($"{one:F3}")), "sales");
        (int exitCode, _, string[] errors) =
            await InProcess.RunAsync([.. command.Split(' '), data, "--task", "anomaly", "--model", "spikes"]);

        Assert.Equal(2, exitCode);
        Assert.Contains(errors, error => error.Contains(message, StringComparison.Ordinal));
    }

    /// <summary>Returns a series that rises by 100, with bounded noise, and with spikes and dips of 8.</summary>
    internal static double[] Trend(int[] spikes)
    {
        double[] values = [.. Enumerable.Range(0, 100).Select(static day => day + Math.Sin(2.4 * day))];
        foreach (int day in spikes) values[day] += day % 2 == 0 ? 8 : -8;
        return values;
    }

    private static int[] Flagged(Dictionary<string, string>[] rows) =>
        [.. Enumerable.Range(0, rows.Length).Where(row => rows[row]["prediction"] == "true")];

    private static async Task<string> TrainAsync(string data, params string[] options)
    {
        string run = Path.ChangeExtension(data, null);
        await NewTaskTests.JsonAsync(["train", data, "--task", "anomaly", "--model", "spikes", "--run-dir", run, .. options]);
        return run;
    }
}
