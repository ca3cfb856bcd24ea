using Skein.Data.Prediction;
using Skein.Data.Storage;
using Skein.Data.Tests;
using Skein.Jobs.Results;
using static Skein.Cli.Tests.InProcess;

namespace Skein.Cli.Tests;

/// <summary>The verdict follows from the difference to the baseline on unseen rows, and the summary stores it.</summary>
[Trait("Tier", "Full")]
public sealed class VerdictTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-verdict-").FullName;
    private readonly Random random = new(1);

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Outliers_that_hurt_the_baseline_as_much_do_not_hide_a_win()
    {
        TrainSummary run = await TrainAsync(DrawTrips(300), [.. DrawTrips(1000), "7.1,520", "8.2,470"]);

        double[] own = run.TestIntervals!["rmse"];
        Assert.InRange(run.BaselineMetrics!["rmse"], own[0], own[1]);
        Assert.Equal(("better", "rmse"), (run.Verdict!.Outcome, run.Verdict.Metric));
        Assert.Equal(run.BaselineMetrics["rmse"] - run.TestMetrics!["rmse"], run.Verdict.Gain!.Value, 1e-9);
        Assert.Contains("The model beats the baseline: rmse", run.ForPeople(), StringComparison.Ordinal);
        Assert.DoesNotMatch("loss|precision", run.ForPeople());
        Assert.DoesNotContain("the baseline", (run with { Verdict = null }).ForPeople(), StringComparison.Ordinal);

        string[] DrawTrips(int count) =>
            [.. Enumerable.Range(0, count).Select(_ => 15 * random.NextDouble()).Select(km => $"{km},{(2.5 * km) + random.NextDouble()}")];
    }

    [Theory]
    [InlineData(100, "that it has not seen")]
    [InlineData(0, "cannot show")]
    public async Task Copies_of_training_rows_show_no_win(int newRows, string text)
    {
        string[] trained = DrawNoise(200);

        TrainSummary run = await TrainAsync(trained, [.. trained, .. DrawNoise(newRows)], "--tree-option", "min_data_in_leaf=1");

        Assert.InRange(run.TestIntervals!["auc"][0], 0.5, 1);
        Assert.NotEqual("better", run.Verdict!.Outcome);
        Assert.Contains(text, run.Verdict.Text, StringComparison.Ordinal);
        Assert.Equal(run.UnseenTestMetrics?["auc"] - 0.5, run.Verdict.Gain);

        string[] DrawNoise(int count) => [.. Enumerable.Range(0, count).Select(_ => $"{random.NextDouble()},{random.Next(2) == 0}")];
    }

    [Fact]
    public async Task A_test_on_the_training_file_shows_no_win()
    {
        string data = Write("a.csv", [.. Enumerable.Range(0, 100).Select(static row => $"{row * 0.37},{row * 1.5}")]);

        await SucceedsAsync("train", data, "--target", "y", "--model", "trees", "--test-data", data, "--run-dir", Run);

        Assert.Equal("unknown", TrainSummary.Read(Run)!.Verdict!.Outcome);
    }

    [Fact]
    public async Task The_digits_are_compared_with_the_commonest_one()
    {
        string[] lines = await SucceedsAsync("train", "digits", "--epochs", "1", "--run-dir", Run);

        // Of the 360 test images, 48 show a 3.
        Assert.Equal(48 / 360.0, TrainSummary.Read(Run)!.BaselineMetrics!["accuracy"], 1e-9);
        Assert.Matches(@"(?s)accuracy +\S+ +0\.1333.*The model beats the baseline: accuracy", string.Join('\n', lines));
    }

    [Theory]
    [InlineData(0)]
    [InlineData(3)]
    public void The_interval_is_the_same_on_any_number_of_ranks(int classes)
    {
        const int Rows = 600;
        var target = new Target("y") { Labels = [.. Enumerable.Range(0, classes).Select(static label => $"{label}")] };
        double[] truth = [.. Enumerable.Range(0, Rows).Select(_ => random.Next(3))];
        float[] predictions = [.. Enumerable.Range(0, Rows * target.Width).Select(_ => random.NextSingle())];
        byte[] groups = [.. Enumerable.Range(0, Rows).Select(static row => (byte)(row % 17))];

        (double Low, double High) alone = Measure(ReadingGroup.Alone);

        foreach ((double low, double high) in ThreadGroup.Run(3, Measure))
        {
            Assert.Equal(alone.Low, low, 1e-12);
            Assert.Equal(alone.High, high, 1e-12);
        }

        (double Low, double High) Measure(ReadingGroup ranks)
        {
            int count = Rows / ranks.Size;
            int first = ranks.Rank * count;
            float[] own = predictions[(first * target.Width)..((first + count) * target.Width)];
            var batch = new ScoredBatch([.. Enumerable.Range(first, count)], own, truth[first..(first + count)], Weights: null);
            var intervals = new MetricIntervals(target, Rows, groups[first..(first + count)], ranks);
            return new TaskScore(ScoredBatch.Evaluate([batch], target, ranks, intervals)).Comparison!.Interval!.Value;
        }
    }

    [Theory]
    [InlineData("rmse", 0.7, "unclear")]
    [InlineData("rmse", 0.3, "not-better")]
    [InlineData("dice", 0.3, "unclear")]
    [InlineData("dice", 0.5, "not-better")]
    [InlineData("false_alarm_rate", 0.3, "unknown")]
    public void Without_an_interval_no_model_wins(string metric, double baseline, string outcome) =>
        Assert.Equal(outcome, Verdict.Decide(new BaselineComparison(metric, 0.5, baseline)).Outcome);

    private async Task<TrainSummary> TrainAsync(string[] trained, string[] tested, params string[] options)
    {
        await SucceedsAsync(
        [
            "train", Write("a.csv", trained), "--target", "y", "--test-data", Write("b.csv", tested), "--model", "trees", "--trees", "60",
            "--run-dir", Run, .. options,
        ]);
        return TrainSummary.Read(Run)!;
    }

    private string Write(string name, string[] rows)
    {
        string path = Path.Combine(folder, name);
        File.WriteAllLines(path, ["x,y", .. rows]);
        return path;
    }
}
