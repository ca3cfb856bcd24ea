using System.Globalization;
using System.Text.Json.Nodes;
using static Skein.Cli.Tests.InProcess;

namespace Skein.Cli.Tests;

/// <summary>A new model of a target that was never negative predicts no negative value. The count is 0 on half of the inputs.</summary>
[Trait("Tier", "Full")]
public sealed class FloorTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-floor-").FullName;

    private string Run => Path.Combine(folder, "run");

    private string Counts => Write("counts.csv", seed: 1, shift: 0);

    private string NewCounts => Write("new.csv", seed: 2, shift: 0);

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("--model linear")]
    [InlineData("--model trees --trees 60 --tree-option max_depth=1 --tree-option learning_rate=0.5")]
    public async Task Predictions_scores_explanations_and_the_export_stop_at_zero(string options)
    {
        string exported = Path.Combine(folder, "model.onnx");
        await TrainAsync(Counts, Run, [.. options.Split(' '), "--test-data", NewCounts]);
        await SucceedsAsync("export", Run, "--output", exported);

        Dictionary<string, double>[] rows = await PredictAsync(Run, "--copy", "y", "--explain", "--interval", "0.8");
        Dictionary<string, double>[] ofExport = await PredictAsync(exported);

        Assert.Equal(0, rows.Min(static row => row["prediction"]));
        Assert.Equal(0, ofExport.Min(static row => row["prediction"]));
        Assert.All(rows.Zip(ofExport), static pair => Assert.Equal(pair.First["prediction"], pair.Second["prediction"], 1e-3));
        Assert.Equal(rows.Average(static row => Math.Abs(row["prediction"] - row["y"])), TrainSummary.Read(Run)!.TestMetrics!["mae"], 1e-3);
        Assert.All(rows, static row => Assert.InRange(row["prediction"], row["lower"], row["upper"]));
        Assert.All(rows, static row =>
            Assert.Equal(row["prediction"], row["contribution_base"] + row["contribution_a"] + row["contribution_b"], 1e-6));
    }

    [Theory]
    [InlineData("--model linear --folds 2")]
    [InlineData("--model linear --strategy federated --clients 2 --rounds 10 --learning-rate 0.05")]
    public async Task Other_ways_to_train_have_the_floor_too(string options)
    {
        await TrainAsync(Counts, Run, options.Split(' '));

        Assert.Equal(0, await FindLowestAsync(Run));
    }

    [Theory]
    [InlineData("--model linear")]
    [InlineData("--model linear --strategy federated --clients 2 --rounds 10 --learning-rate 0.05")]
    public async Task An_option_removes_the_floor(string options)
    {
        await TrainAsync(Counts, Run, [.. options.Split(' '), "--allow-negative"]);

        Assert.InRange(await FindLowestAsync(Run), double.MinValue, -1);
    }

    [Theory]
    [InlineData(0, 0, true)]
    [InlineData(0, -5, false)]
    [InlineData(-5, 0, false)]
    public async Task A_retrained_model_has_the_floor_unless_either_run_had_a_negative_target(int first, int second, bool hasFloor)
    {
        string initial = Path.Combine(folder, "initial");
        await TrainAsync(Write("first.csv", seed: 1, first), initial, "--model", "linear");

        await TrainAsync(Write("second.csv", seed: 3, second), Run, "--init-from", initial);

        Assert.Equal(hasFloor, await FindLowestAsync(Run) >= 0);
    }

    [Fact]
    public async Task Negative_test_rows_neither_remove_the_floor_nor_are_raised_to_it()
    {
        await TrainAsync(Counts, Run, "--model", "linear", "--metric", "mae", "--test-data", Write("losses.csv", seed: 2, shift: -1000));

        Assert.Equal(0, await FindLowestAsync(Run));
        Assert.InRange(TrainSummary.Read(Run)!.TestMetrics!["mae"], 950, 1050);
    }

    [Fact]
    public async Task The_job_of_a_run_that_stored_no_floor_trains_the_same_weights_without_one()
    {
        string repeated = Path.Combine(folder, "repeated");
        string file = Path.Combine(folder, "job.json");
        await TrainAsync(Counts, Run, "--model", "linear");
        JsonNode job = JsonNode.Parse(await File.ReadAllTextAsync(Path.Combine(Run, "job.json")))!;
        job["resolved"]!.AsObject().Remove("floor-at-zero");
        await File.WriteAllTextAsync(file, job.ToJsonString());

        await SucceedsAsync("train", "--config", file, "--run-dir", repeated);

        Assert.Equal(TrainSummary.Read(Run)!.ParameterChecksum, TrainSummary.Read(repeated)!.ParameterChecksum);
        Assert.InRange(await FindLowestAsync(repeated), double.MinValue, -1);
    }

    private static Task<string[]> TrainAsync(string data, string run, params string[] options) =>
        SucceedsAsync(["train", data, "--target", "y", "--run-dir", run, .. options]);

    private async Task<double> FindLowestAsync(string model) => (await PredictAsync(model)).Min(static row => row["prediction"]);

    private async Task<Dictionary<string, double>[]> PredictAsync(string model, params string[] options)
    {
        string output = Path.Combine(folder, $"{Guid.NewGuid()}.csv");
        await SucceedsAsync(["predict", model, NewCounts, "--output", output, .. options]);
        string[][] rows = [.. File.ReadLines(output).Select(static line => line.Split(','))];
        return [.. rows[1..].Select(row => rows[0].Zip(row.Select(Parse)).ToDictionary())];

        static double Parse(string cell) => double.Parse(cell, CultureInfo.InvariantCulture);
    }

    private string Write(string name, int seed, int shift)
    {
        string path = Path.Combine(folder, name);
        var random = new Random(seed);
        IEnumerable<string> rows =
            from row in Enumerable.Range(0, 300)
            let a = random.NextDouble()
            let b = random.NextDouble()
            select $"{a:F4},{b:F4},{Math.Max(0, Math.Round(200 * (a + b - 1))) + shift}";
        if (!File.Exists(path)) File.WriteAllLines(path, ["a,b,y", .. rows]);
        return path;
    }
}
