using System.Globalization;
using System.Text.Json;
using Skein.Data;
using Skein.Edge;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary><c>skein predict</c> and <see cref="EdgePredictor"/> on data that is unlike the training data.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class NewDataTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-new-data-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Only_the_rows_that_are_scored_get_notes_of_missing_values()
    {
        // The two penguins without measurements have no sex either.
        string data = Repository.PathOf("data/penguins.csv"), run = PathOf("run");
        await RunAsync("train", data, "--target", "sex", "--skip-bad-rows", "--model", "linear", "--max-steps", "1", "--run-dir", run);

        JsonElement scored = await NewTaskTests.JsonAsync("evaluate", run, data, "--skip-bad-rows");
        JsonElement predicted = await NewTaskTests.JsonAsync("predict", run, data, "--output", PathOf("out.csv"));

        Assert.DoesNotContain("missing values", scored.GetProperty("notices").GetRawText(), StringComparison.Ordinal);
        Assert.Contains("2 missing values", predicted.GetProperty("notices").GetRawText(), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("trees")]
    [InlineData("auto", Traits = ["Duration", "Long"])]
    public async Task A_device_predicts_with_trees_as_predict_does(string kind)
    {
        string data = Repository.PathOf("data/penguins.csv"), run = PathOf("run"), onnx = PathOf("model.onnx");
        await RunAsync("train", data, "--target", "body_mass_g", "--skip-bad-rows", "--model", kind, "--run-dir", run);
        await RunAsync("export", run, "--output", onnx);
        await RunAsync("predict", run, data, "--output", PathOf("out.csv"));

        string[][] rows = [.. File.ReadLines(data).Select(static line => line.Split(','))];
        using var model = EdgePredictor.Open(onnx);
        IReadOnlyList<Prediction> results = model.PredictMany(
            rows[1..].Select(row => rows[0].Zip(row).ToDictionary(static cell => cell.First, static cell => (object?)cell.Second)));
        Assert.Equal(
            File.ReadLines(PathOf("out.csv")).Skip(1).Select(Parse), results.Select(static result => result.Value!.Value),
            static (a, b) => Math.Abs(a - b) < 1e-5 * a);
    }

    [Fact]
    public async Task An_exported_file_reads_and_reports_as_predict_does()
    {
        string train = PathOf("train.tsv"), data = PathOf("new.tsv"), run = PathOf("run"), onnx = PathOf("model.onnx");
        string[] names = ["store_id", "distance", "seen"];
        await File.WriteAllLinesAsync(train, [string.Join('\t', names) + "\ty", .. Enumerable.Range(0, 60).Select(static row =>
            $"{row % 3}\t{(row == 7 ? "-1" : $"{row + 10}.000")}\t2024-03-{(row % 20) + 10}T{row % 24:00}:00:00-08:00\t{row},5")]);
        string[][] rows =
        [
            ["2", "25000", "2024-03-12T17:00:00Z"], ["2,0", "25.000", "2024-03-12T09:00:00"], ["9", "900.000", ""],
            ["2", "", "2024-03-12"], ["2", "-1", "2024-03-12"],
        ];
        await File.WriteAllLinesAsync(data, rows.Prepend(names).Select(static row => string.Join('\t', row)));
        await RunAsync("train", train, "--target", "y", "--missing", "-1", "--model", "linear", "--epochs", "5", "--run-dir", run);
        await RunAsync("export", run, "--output", onnx);

        string[] notes = await RunAsync("predict", run, data, "--output", PathOf("out.csv"));
        using var model = EdgePredictor.Open(onnx);
        IReadOnlyList<Prediction> results = model.PredictMany(
            rows.Select(row => names.Zip(row).ToDictionary(static cell => cell.First, static cell => (object?)cell.Second)));

        float[] values = [.. results.Select(static result => result.Value!.Value)];
        Assert.Equal(File.ReadLines(PathOf("out.csv")).Skip(1).Select(Parse), values, static (a, b) => Math.Abs(a - b) < 1e-3);
        Assert.Equal((values[0], values[3]), (values[1], values[4]));
        UnusualValue[] unusual =
            [new("distance", UnusualKind.OutOfRange), new("seen", UnusualKind.Missing), new("store_id", UnusualKind.Unseen)];
        Assert.Equal(unusual, results[2].Unusual);
        Assert.Empty(results[1].Unusual);
        Assert.All(unusual, value => Assert.Equal(1, model.CountUnusual()[value]));
        Assert.All(unusual, value => Assert.Contains(notes, note => note.Contains($"'{value.Column}' has 1 ", StringComparison.Ordinal)));
    }

    [Theory]
    [InlineData("export m", "'x, y' is bad; correct the cell")]
    [InlineData("evaluate m d", "'x, y' is bad; correct the cell, or skip such rows (--skip-bad-rows)")]
    [InlineData("data inspect d",
        "'x, y' is bad; correct the cell, change the type (--column \"a, b:text\"), or skip such rows (--skip-bad-rows)")]
    public void An_error_advises_only_options_of_the_command(string command, string expected) => Assert.Equal(expected, Advice.For(
        InProcess.Root.Parse(command),
        "'x, y' is bad; correct the cell, change the type (--column \"a, b:text\"), or skip such rows (--skip-bad-rows)"));

    [Fact]
    public void The_next_remedy_replaces_one_that_the_command_lacks() => Assert.Equal(
        "the date is ambiguous; write it as 2024-01-31",
        Advice.For(InProcess.Root.Parse("export m"), "the date is ambiguous; pass --date-order dmy or mdy, or write it as 2024-01-31"));

    private static float Parse(string text) => float.Parse(text, CultureInfo.InvariantCulture);

    private static async Task<string[]> RunAsync(params string[] arguments)
    {
        (int code, _, string[] errors) = await InProcess.RunAsync(arguments);
        Assert.True(code == 0, string.Join('\n', errors));
        return errors;
    }

    private string PathOf(string name) => Path.Combine(folder, name);
}
