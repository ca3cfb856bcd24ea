using Skein.TestKit;
using static Skein.Cli.Tests.InProcess;

namespace Skein.Cli.Tests;

/// <summary>The summary of a user's table gives a verdict, precision and recall, the model's location and the next command.</summary>
public sealed class SummaryTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein's $summary, ").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("--model trees")]
    [InlineData("--model trees --folds 2")]
    [InlineData("--strategy federated --clients 2 --rounds 3")]
    [Trait("Platform", "Unix")]
    [Trait("Tier", "Full")]
    public async Task Notices_appear_once_and_the_next_command_works_when_pasted(string options)
    {
        string data = WriteTable("a.csv", 2, rows: 40);
        File.AppendAllLines(data, ["0.5,2"]);

        string[] lines = await SucceedsAsync(["train", data, "--target", "y", "--run-dir", Run, .. options.Split(' ')]);

        IReadOnlyList<Notice> notices = TrainSummary.Read(Run)!.Notices;
        Assert.NotEmpty(notices);
        Assert.All(notices, notice => Assert.Single(lines, line => line.Contains(notice.Text, StringComparison.Ordinal)));
        Assert.DoesNotMatch(@"single on|cross-fitted|\(s\)|train loss", string.Join('\n', lines));
        Assert.Equal($"The model is in {Run}/model", lines[^2]);
        await SucceedsAsync(await PastedText.SplitAsync(lines[^1]["Next: skein ".Length..]));
        Assert.Equal(42, File.ReadLines(Path.Combine(Run, "predictions.csv")).Count());
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public async Task Data_with_bad_rows_is_not_suggested_for_prediction()
    {
        string data = WriteTable("a.csv", 2, rows: 40);
        File.AppendAllLines(data, ["too,many,cells"]);

        string[] lines = await SucceedsAsync("train", data, "--target", "y", "--skip-bad-rows", "--max-steps", "1", "--run-dir", Run);

        Assert.Equal(["Next:", "skein", "report", Run], await PastedText.SplitAsync(lines[^1]));
    }

    [Theory]
    [InlineData(2)]
    [InlineData(3)]
    [Trait("Tier", "Full")]
    public async Task Precision_and_recall_are_those_of_the_saved_predictions(int classes)
    {
        string test = WriteTable("b.csv", classes, rows: 200);
        string output = Path.Combine(folder, "predicted.csv");

        string[] lines = await SucceedsAsync(
            "train", WriteTable("a.csv", classes, rows: 300), "--target", "y", "--model", "trees", "--test-data", test, "--run-dir", Run);
        await SucceedsAsync("predict", Run, test, "--copy", "y", "--output", output);

        string[][] rows = [.. File.ReadLines(output).Select(static line => line.Split(','))];
        int actual = Array.IndexOf(rows[0], "y");
        int predicted = Array.IndexOf(rows[0], "prediction");
        string[] labels = classes == 2 ? ["1"] : ["0", "1", "2"];
        MessageAssert.Names(
            $"beats the baseline…precision is {AverageRightShare(predicted):0.0000}…recall is {AverageRightShare(actual):0.0000}",
            string.Join('\n', lines));
        IEnumerable<string> summary = lines.SkipWhile(static line => !line.StartsWith("Trained", StringComparison.Ordinal)).SkipLast(2);
        Assert.InRange(summary.Max(static line => line.Length), 1, 80);

        double AverageRightShare(int column) =>
            labels.Average(label => rows.Where(row => row[column] == label).Average(row => row[actual] == row[predicted] ? 1 : 0));
    }

    [Theory]
    [InlineData("rmse", 0.7, "beats")]
    [InlineData("rmse", 0.55, "does not clearly beat")]
    [InlineData("rmse", 0.3, "does not beat")]
    [InlineData("ndcg_at_10", 0.3, "beats")]
    [InlineData("ndcg_at_10", 0.5, "does not beat")]
    [Trait("Tier", "Full")]
    public async Task The_verdict_follows_the_direction_and_the_interval_of_the_metric(string metric, double baseline, string verdict)
    {
        await SucceedsAsync("train", WriteTable("a.csv", 2, rows: 40), "--target", "x", "--max-steps", "1", "--run-dir", Run);
        TrainSummary run = TrainSummary.Read(Run)! with
        {
            TestMetrics = new Dictionary<string, double> { [metric] = 0.5 },
            TestIntervals = new Dictionary<string, double[]> { [metric] = [0.4, 0.6] },
            BaselineMetrics = new Dictionary<string, double> { [metric] = baseline },
        };

        Assert.Contains($"The model {verdict} the baseline: {metric} 0.5000", run.ForPeople(), StringComparison.Ordinal);
        Assert.DoesNotMatch("loss|precision", run.ForPeople());
    }

    [Theory]
    [InlineData(10, 0.7, true)]
    [InlineData(10, 0.95, false)]
    [InlineData(2, 0.3, false)]
    [Trait("Tier", "Full")]
    public async Task Only_a_rare_class_excuses_an_accuracy_below_the_baseline(int rowsPerPositive, double accuracy, bool isExplained)
    {
        string data = Path.Combine(folder, "a.csv");
        File.WriteAllLines(data, ["x,y", .. Enumerable.Range(0, 200).Select(row => $"{Math.Sin(row)},{row % rowsPerPositive == 0}")]);
        await SucceedsAsync("train", data, "--target", "y", "--max-steps", "1", "--run-dir", Run);

        TrainSummary run = TrainSummary.Read(Run)! with { TestAccuracy = accuracy };

        Assert.Equal(isExplained, run.ForPeople().Contains("never finds a rare class", StringComparison.Ordinal));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Held_out_rows_without_the_positive_class_have_no_precision_or_recall()
    {
        string data = WriteTable("a.csv", 2, rows: 100);
        string test = WriteTable("b.csv", 1, rows: 50);
        await SucceedsAsync("train", data, "--target", "y", "--model", "trees", "--test-data", test, "--run-dir", Run);

        TrainSummary run = TrainSummary.Read(Run)! with
        {
            TestAccuracy = 0.5,
            BaselineMetrics = new Dictionary<string, double> { ["accuracy"] = 1 },
        };

        Assert.Contains("precision and recall cannot be measured", run.ForPeople(), StringComparison.Ordinal);
        Assert.DoesNotMatch("recall is|never finds a rare class", run.ForPeople());
    }

    [Fact]
    public async Task A_default_run_directory_is_named_from_the_working_directory()
    {
        string data = WriteTable("a.csv", 2, rows: 40);
        await SucceedsAsync("train", data, "--target", "y", "--max-steps", "1", "--run-dir", Run);
        TrainSummary run = TrainSummary.Read(Run)! with { RunDirectory = Path.GetFullPath("runs/table-1") };

        string[] lines = SummaryText.WriteForCommand(run, new JobSpec { Workload = data }).Split('\n');

        Assert.Equal($"The model is in {Path.Join("runs", "table-1", "model")}", lines[^2]);
        Assert.StartsWith($"Next: skein predict {Path.Join("runs", "table-1")} ", lines[^1], StringComparison.Ordinal);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_period_without_rows_is_counted_in_plain_words()
    {
        string data = Path.Combine(folder, "sales.csv");
        IEnumerable<int> days = Enumerable.Range(1, 31).Where(static day => day != 10);
        File.WriteAllLines(data, ["day,y", .. days.Select(static day => $"2024-01-{day:00},{10 + (day % 7)}")]);

        string[] lines = await SucceedsAsync(
            "train", data, "--task", "forecast", "--target", "y", "--time-column", "day", "--frequency", "day", "--horizon", "1",
            "--run-dir", Run);

        Assert.Contains("note: 1 day of a series has no rows, and counts as 0", lines);
    }

    [Theory]
    [InlineData(1301.26, "rmse 1301 938 to 1766 2500")]
    [InlineData(990.26, "rmse 990.3 938.3 to 1766.0 2500.0")]
    public void The_numbers_of_a_metric_have_one_precision(double value, string expected)
    {
        string table = Skein.Data.Prediction.MetricTable.Format(
            "rows", new Dictionary<string, double> { ["rmse"] = value }, new Dictionary<string, double> { ["rmse"] = 2500 },
            new Dictionary<string, double[]> { ["rmse"] = [938.2997, 1766] });

        Assert.Equal(expected.Split(' '), table.Split('\n')[1].Split(' ', StringSplitOptions.RemoveEmptyEntries));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_report_keeps_that_of_another_run_and_replaces_its_own()
    {
        string[] train = ["train", WriteTable("a.csv", 2, rows: 40), "--target", "y", "--max-steps", "1", "--run-dir"];
        string other = Path.Combine(folder, "other", Path.GetFileName(Run));
        string report = Path.Combine(folder, "report.html");
        await SucceedsAsync([.. train, Run]);
        await SucceedsAsync([.. train, other]);
        Cli.Observability.ReportCommand.WriteKeepingOther(Run, report);
        string first = File.ReadAllText(report);

        Cli.Observability.ReportCommand.WriteKeepingOther(other, report);
        Cli.Observability.ReportCommand.WriteKeepingOther(other, report);
        Assert.Throws<InvalidDataException>(() => Cli.Observability.ReportCommand.WriteKeepingOther(folder, report));

        Assert.Equal(first, File.ReadAllText(Assert.Single(Directory.GetFiles(folder, "report-*"))));
        Assert.NotEqual(first, File.ReadAllText(report));
    }

    // Neighboring classes overlap, so that the model makes errors.
    private string WriteTable(string name, int classes, int rows)
    {
        var random = new Random(rows);
        string path = Path.Combine(folder, name);
        IEnumerable<int> labels = Enumerable.Range(0, rows).Select(row => row % classes);
        File.WriteAllLines(path, ["x,y", .. labels.Select(label => $"{label + (2 * random.NextDouble())},{label}")]);
        return path;
    }
}
