using System.Text.Json;
using System.Text.Json.Nodes;

namespace Skein.Cli.Tests;

/// <summary>Fares of 3 + 2.5 times a skewed distance, with errors that are uniform from -2 to 2.</summary>
[Trait("Tier", "Full")]
public sealed class RegressionTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-regression-").FullName;

    public RegressionTests()
    {
        var random = new Random(1);
        File.WriteAllLines(At("trips.csv"), Enumerable.Range(0, 1000).Select(_ => Math.Exp(4 * random.NextDouble()) / 2)
            .Select(distance => $"{distance},{1 + (2.5 * distance) + (4 * random.NextDouble())}").Prepend("distance,fare"));
        File.WriteAllLines(At("new.csv"), ["distance", "2", "20", "50"]);
    }

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("linear --epochs 40")]
    [InlineData("auto --max-steps 2")]
    [Trait("Platform", "x64")]
    public async Task Linear_models_follow_the_line_and_export_it_with_their_intervals(string model)
    {
        await TrainAsync(model);
        await NewTaskTests.JsonAsync("export", At("run"), "--output", At("model.onnx"));

        Fare[] fares = await PredictAsync("run"), exported = await PredictAsync("model.onnx");

        Assert.All(fares.Zip([8.0, 53, 128]), static pair => Assert.Equal(1, pair.First.Prediction / pair.Second, 0.025));
        Assert.Equal(3.2, fares[0].Upper - fares[0].Lower, 0.6);
        Assert.All(fares.Zip(exported), static pair => Assert.Equal(pair.First.Upper, pair.Second.Upper, 1e-3));
    }

    [Fact]
    public async Task Folds_calibrate_the_intervals_of_records_and_a_model_without_calibration_is_refused()
    {
        await TrainAsync("trees --folds 2");
        using (var model = TableModel.Load(At("run")))
        {
            Fare fare = model.Predict<Fare>(new { Distance = 2 }, new() { Interval = 0.8 });
            Assert.Equal((await PredictAsync("run"))[0], fare);
            Assert.Equal(3.2, fare.Upper - fare.Lower, 0.6);
        }

        JsonObject description = JsonNode.Parse(await File.ReadAllTextAsync(At("run/model/model.json")))!.AsObject();
        Assert.Equal(1000, (int)description["interval_calibration"]!["rows"]!);
        description.Remove("interval_calibration");
        await File.WriteAllTextAsync(At("run/model/model.json"), description.ToJsonString());
        await InProcess.RefusesAsync("--interval…train it again…", Predict("run"));
    }

    [Fact]
    public async Task A_federation_calibrates_its_intervals_from_sums()
    {
        await NewTaskTests.JsonAsync(
            "federated", "simulate", At("trips.csv"), "--target", "fare", "--model", "trees", "--trees", "50", "--clients", "2",
            "--run-dir", At("run"));

        Fare fare = (await PredictAsync("run"))[0];

        Assert.Equal(3.2, fare.Upper - fare.Lower, 0.6);
    }

    private string At(string name) => Path.Combine(folder, name);

    private Task<JsonElement> TrainAsync(string model) =>
        NewTaskTests.JsonAsync(["train", At("trips.csv"), "--target", "fare", "--run-dir", At("run"), "--model", .. model.Split(' ')]);

    private string[] Predict(string model) => ["predict", At(model), At("new.csv"), "--output", At("out.jsonl"), "--interval", "0.8"];

    private async Task<Fare[]> PredictAsync(string model)
    {
        await NewTaskTests.JsonAsync(Predict(model));
        return [.. File.ReadLines(At("out.jsonl")).Select(static row => JsonSerializer.Deserialize<Fare>(row, JsonSerializerOptions.Web)!)];
    }

    internal sealed record Fare(double Prediction, double Lower, double Upper);
}
