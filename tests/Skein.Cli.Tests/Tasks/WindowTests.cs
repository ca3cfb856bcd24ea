using System.Globalization;
using System.Text.Json;
using Skein.Edge;

namespace Skein.Cli.Tests;

/// <summary><c>--window</c>, on machines whose wear is the mean of their last five loads.</summary>
public sealed class WindowTests : IDisposable
{
    private const string Header = "machine,cycle,load,wear";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-window-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Training_prediction_retraining_the_export_and_a_device_compute_the_same_windows()
    {
        string[] ordered = Machines(), rows = [.. ordered];
        new Random(1).Shuffle(rows);
        string data = TaskSamples.Lines(folder, "machines.csv", [Header, .. rows]);

        JsonElement run = await NewTaskTests.JsonAsync(
            "train", data, "--target", "wear", "--model", "trees", "--trees", "40", "--window", "5", "--group-column", "machine",
            "--time-column", "cycle", "--run-dir", At("run"));
        await NewTaskTests.JsonAsync("export", At("run"), "--output", At("model.onnx"));
        JsonElement again = await NewTaskTests.JsonAsync("train", data, "--init-from", At("run"), "--trees", "1", "--run-dir", At("again"));
        double[] predictions = await PredictAsync(At("run"), data);

        // The row's own load explains only a fifth of the variance.
        double r2 = run.GetProperty("test_metrics").GetProperty("r2").GetDouble();
        Assert.InRange(r2, 0.95, 1);
        Assert.Equal("group", run.GetProperty("validation").GetProperty("kind").GetString());
        Assert.Equal(r2, again.GetProperty("initial_metrics").GetProperty("r2").GetDouble(), 1e-6);
        Assert.InRange(rows.Zip(predictions).Average(static one => Math.Abs(Number(one.First.Split(',')[3]) - one.Second)), 0, 1);
        Assert.Equal(predictions, await PredictAsync(At("model.onnx"), data), AreAlike);

        using var predictor = EdgePredictor.Open(At("model.onnx"));
        var series = new EdgeSeries(predictor);
        Assert.Equal(
            ordered.Select(row => predictions[Array.IndexOf(rows, row)]),
            [.. ordered.Select(row => (double)series.Predict(Record(row)).Value!)], AreAlike);
        Assert.Throws<InvalidDataException>(() => series.Predict(Record(ordered[0])));

        static bool AreAlike(double a, double b) => Math.Abs(a - b) < 1e-3;

        static Dictionary<string, object?> Record(string row) =>
            Header.Split(',').Zip(row.Split(',')).ToDictionary(static cell => cell.First, static cell => (object?)cell.Second);
    }

    [Fact]
    public async Task A_series_without_times_is_in_the_order_of_its_file_and_holds_out_its_last_rows()
    {
        string[] rows = [.. Enumerable.Range(0, 100).Select(static row => $"{row * row % 17},{(row < 80 ? row % 2 : 1000)}")];
        string data = TaskSamples.Lines(folder, "log.csv", ["load,wear", .. rows]);

        JsonElement run = await NewTaskTests.JsonAsync(
            "train", data, "--target", "wear", "--task", "regression", "--model", "trees", "--trees", "1",
            "--window", "90", "--run-dir", At("run"));

        Assert.Equal("time", run.GetProperty("validation").GetProperty("kind").GetString());
        Assert.Equal(999.5, run.GetProperty("baseline_metrics").GetProperty("mae").GetDouble(), 1e-3);
    }

    [Fact]
    public Task Several_series_without_their_group_column_are_refused() => InProcess.RefusesAsync(
        "…'cycle' has the duplicate time 1, as in …line 2…pass --group-column…",
        "train", TaskSamples.Lines(folder, "all.csv", [Header, .. Machines()]),
        "--target", "wear", "--window", "5", "--time-column", "cycle", "--run-dir", At("run"));

    private static string[] Machines()
    {
        var random = new Random(1);
        return
        [
            .. from machine in Enumerable.Range(0, 20)
               let loads = Enumerable.Range(0, 30 + machine).Select(_ => random.Next(1000) / 25.0).ToArray()
               from cycle in Enumerable.Range(1, loads.Length)
               select FormattableString.Invariant($"m{machine},{cycle},{loads[cycle - 1]},{loads[..cycle].TakeLast(5).Average():F3}"),
        ];
    }

    private static double Number(string cell) => double.Parse(cell, CultureInfo.InvariantCulture);

    private string At(string name) => Path.Combine(folder, name);

    private async Task<double[]> PredictAsync(string model, string data)
    {
        await NewTaskTests.JsonAsync("predict", model, data, "--output", At("wear.csv"));
        return [.. File.ReadLines(At("wear.csv")).Skip(1).Select(Number)];
    }
}
