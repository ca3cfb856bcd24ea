using System.Text.Json;
using Skein.Jobs.Commands;
using Skein.Jobs.Results;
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
        Assert.Contains($"The model is in {Run}/model", lines);
        await SucceedsAsync((await ReadNextAsync(lines))[1..]);
        Assert.Equal(42, File.ReadLines(Path.Combine(Run, "predictions.csv")).Count());
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public async Task Data_with_bad_rows_is_not_suggested_for_prediction()
    {
        string data = WriteTable("a.csv", 2, rows: 40);
        File.AppendAllLines(data, ["too,many,cells"]);

        string[] lines = await SucceedsAsync("train", data, "--target", "y", "--skip-bad-rows", "--max-steps", "1", "--run-dir", Run);

        Assert.Equal(["skein", "report", Run], await ReadNextAsync(lines));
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
        IEnumerable<string> summary = lines.SkipWhile(static line => !line.StartsWith("Trained", StringComparison.Ordinal))
            .TakeWhile(static line => !line.StartsWith("The model is in", StringComparison.Ordinal));
        Assert.InRange(summary.Max(static line => line.Length), 1, 80);

        double AverageRightShare(int column) =>
            labels.Average(label => rows.Where(row => row[column] == label).Average(row => row[actual] == row[predicted] ? 1 : 0));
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

        Assert.Contains($"The model is in {Path.Join("runs", "table-1", "model")}", lines);
        Assert.Contains($"\nNext: skein predict {Path.Join("runs", "table-1")} ", string.Join('\n', lines), StringComparison.Ordinal);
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

    [Theory]
    [InlineData("")]
    [InlineData("--strategy federated --clients 2 --rounds 1 --local-epochs 1 --noise-multiplier 1 --delta 0.001")]
    [Trait("Platform", "Unix")]
    [Trait("Tier", "Full")]
    public async Task A_named_workload_ends_with_the_same_table_and_a_next_step(string options)
    {
        string[] arguments = options is "" ? ["--max-steps", "2"] : options.Split(' ');

        string[] lines = await SucceedsAsync(["train", "digits", "--run-dir", Run, .. arguments]);

        using var stored = JsonDocument.Parse(File.ReadAllText(Path.Combine(Run, "summary.json")));
        double accuracy = stored.RootElement.GetProperty("test_accuracy").GetDouble();
        string text = string.Join('\n', lines);
        Assert.Matches($@"\nTrained a model \(mlp\)(.|\n)*\nheld-out data +model.*\naccuracy +{accuracy:0.0000}\s", text);
        await SucceedsAsync([.. (await ReadNextAsync(lines))[1..], "--output", Path.Combine(folder, "report.html")]);
    }

    [Theory]
    [InlineData(false, "32 training and 8 held-out rows", "8 held-out rows")]
    [InlineData(true, "36 training and 4 validation rows; …b.csv: 30 test rows", "30 test rows")]
    public async Task The_scored_rows_have_one_name_from_the_first_line_to_the_table(bool hasTestData, string sides, string title)
    {
        string[] test = hasTestData ? ["--test-data", WriteTable("b.csv", 2, rows: 30)] : [];

        string[] lines = await SucceedsAsync(
            ["train", WriteTable("a.csv", 2, rows: 40), "--target", "y", "--max-steps", "1", "--run-dir", Run, .. test]);

        MessageAssert.Names(sides, lines[0]);
        Assert.Contains(lines, line => line.StartsWith($"{title}  ", StringComparison.Ordinal));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Trees_that_run_out_of_splits_do_not_blame_validation()
    {
        string[] lines = await SucceedsAsync(
            "train", Repository.PathOf("data/penguins.csv"), "--target", "species", "--model", "trees", "--run-dir", Run);

        MessageAssert.Names("of 100 rounds…no split", TrainSummary.Read(Run)!.EarlyStop!);
        Assert.DoesNotContain(lines, static line => line.Contains("validation", StringComparison.Ordinal));
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public async Task A_long_command_is_broken_into_lines_that_a_shell_joins_again()
    {
        string[] words = ["skein", "it's a file.csv", .. Enumerable.Range(0, 12).SelectMany(static i => (string[])["--option", $"a b{i}"])];

        string[] lines = [.. TerminalText.WrapCommand("Next: ", words)];

        Assert.All(lines, static line => Assert.InRange(line.Length, 1, 100));
        Assert.Equal(words, await ReadNextAsync(lines));
    }

    private static async Task<string[]> ReadNextAsync(string[] lines)
    {
        string pasted = string.Join('\n', lines.SkipWhile(static line => !line.StartsWith("Next: ", StringComparison.Ordinal)));
        return await PastedText.SplitAsync(pasted["Next: ".Length..]);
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
