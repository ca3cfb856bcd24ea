using System.Diagnostics.Metrics;
using System.Globalization;
using System.Text.Json;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Diagnostics.HealthChecks;
using Skein.Edge;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary><c>AddSkeinModel</c> gives the results of each task's own class, which that task's tests compare with its model.</summary>
[Trait("Tier", "Full")]
public sealed class ServedTaskTests : IDisposable
{
    private static readonly ServedModelOptions Manual = new() { CheckInterval = Timeout.InfiniteTimeSpan };
    private static readonly string[] Sales = ForecastTests.Sales(shops: 2, days: 100);
    private static readonly Dictionary<string, object?>[] History = [.. Sales.Skip(1).Select(static row =>
        Sales[0].Split(',').Zip(row.Split(',')).ToDictionary(static cell => cell.First, static cell => (object?)cell.Second))];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-served-task-").FullName;

    private string Served => Path.Combine(folder, "served.onnx");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public Task A_recommender_is_served() => CheckAsync(
        "RecommendTask", "--task recommend --user-column user --item-column item --factors", EdgeRecommender.Open,
        static own => own.Recommend(["003"], 3).Concat(own.RecommendWeighted([("007", 9)], 2)),
        static served => served.Recommend(["003"], 3).Concat(served.RecommendWeighted([("007", 9)], 2)), callsEach: 2);

    [Fact]
    public Task A_forecast_is_served() => CheckAsync(
        "ForecastTask", "--task forecast --target sales --time-column day --group-column shop --horizon", EdgeForecaster.Open,
        static own => own.Predict(History), static served => served.Forecast(History));

    [Fact]
    public async Task A_later_forecast_may_need_an_omitted_column_unless_a_caller_lacks_it()
    {
        const string Job = "--task forecast --target sales --time-column day --group-column shop --horizon 2 --trees 2";
        var random = new Random(1);
        string data = TaskSamples.Lines(folder, "a.csv", [$"{Sales[0]},wind", .. Sales.Skip(1).Select(row => $"{row},{random.Next(9)}.5")]);
        Dictionary<string, object?>[] windy = Array.ConvertAll(History, row => new Dictionary<string, object?>(row) { ["Wind"] = 1 });
        File.Copy(await ExportAsync(data, Job), Served);
        using ServiceProvider first = Start(), second = Start();
        ServedModel complete = first.GetRequiredService<ServedModel>(), lacking = second.GetRequiredService<ServedModel>();
        Assert.Equal(Json(lacking.Forecast(History)), Json(complete.Forecast(windy)));

        File.Copy(await ExportAsync(data, $"{Job} --column wind:number"), Served, overwrite: true);

        Assert.True(complete.Reload());
        Assert.False(lacking.Reload());
        Assert.Equal(lacking.Forecast(History).Count, complete.Forecast(windy).Count);
    }

    [Fact]
    public void A_shorter_horizon_is_refused()
    {
        var first = new Skein.Edge.Serving.ModelContract("forecast", "sales", [], [], Horizon: 6);
        MessageAssert.Names("3 of 6", first.FindBreach(first with { Horizon = 3 })!);
    }

    [Fact]
    [Trait("Platform", "x64")]
    public Task An_object_detector_is_served() => CheckAsync(
        "DetectionTask", "--task detection --image-size 32 --epochs 1 --seed", EdgeDetector.Open,
        static own => own.Detect(Pixels(20, 30), 20, 30), static served => served.Detect(Pixels(20, 30), 20, 30),
        export: ["--threshold", "0.001"]);

    [Fact]
    [Trait("Platform", "x64")]
    public Task An_image_classifier_is_served() => CheckAsync(
        "ImageClassificationTask", "--image-size 8 --epochs 1 --seed", EdgePredictor.Open,
        static own => own.Predict(Pixels(8, 8), 8, 8), static served => served.Predict(Pixels(8, 8), 8, 8));

    [Fact]
    [Trait("Platform", "x64")]
    public async Task Windows_of_records_and_of_dictionaries_continue_across_a_reload()
    {
        const string Job = "--target sales --time-column day --group-column shop";
        string data = TaskSamples.Lines(folder, "sales.csv", Sales.Select(static (row, at) => $"{row},{(at == 0 ? "load" : Load(row))}"));
        File.Copy(await ExportAsync(data, $"{Job} --model trees --window 5 --trees 1"), Served);
        using ServiceProvider services = Start(static (all, path) => all.AddSkeinModel<Reading>(path, Manual));
        (var untyped, var typed) = (services.GetRequiredService<ServedModel>(), services.GetRequiredService<ServedModel<Reading>>());
        Reading[] days = [.. Enumerable.Range(1, 6).Select(static day => new Reading("0", new(2030, 1, day), "0", day * day * 5.5m))];
        Dictionary<string, object?>[] rows = [.. days.Select(static day => new Dictionary<string, object?>
        {
            ["shop"] = day.Shop,
            ["day"] = day.Day,
            ["promo"] = day.Promo,
            ["load"] = day.Load,
        })];
        string second = await ExportAsync(data, $"{Job} --model linear --window 5 --epochs 1");
        using var predictor = EdgePredictor.Open(second);
        float? continued = rows.Select(new EdgeSeries(predictor).Predict).ToArray()[5].Value;
        float? alone = new EdgeSeries(predictor).Predict(rows[5]).Value;

        // A refused batch adds none of its rows.
        Assert.StartsWith("row 3", Assert.Throws<InvalidDataException>(() => untyped.PredictMany([rows[0], rows[1], null!])).Message);
        Assert.Equal(untyped.PredictMany(rows[..5]).Select(static one => one.Value), typed.PredictMany(days[..5]).Select(one => one.Value));
        File.Copy(second, Served, overwrite: true);
        Assert.True(untyped.Reload() && typed.Reload());

        Assert.NotEqual(alone, continued);
        Assert.Equal((continued, continued), (untyped.Predict(rows[5]).Value, typed.Predict<float>(days[5])));
        Assert.Throws<InvalidDataException>(() => typed.Predict(days[5]));
        typed.Forget("0");
        Assert.Equal(alone, typed.Predict(days[5]).Value);

        File.Copy(await ExportAsync(data, $"{Job} --model trees --window 9 --trees 1"), Served, overwrite: true);
        Assert.False(untyped.Reload() || typed.Reload());
        MessageAssert.Names("9 rows…5 rows", (await HealthAsync(services)).Description!);

        static string Load(string row) => (row.Sum(static letter => letter * 37) % 199 / 2.0).ToString(CultureInfo.InvariantCulture);
    }

    private static byte[] Pixels(int height, int width) => [.. Enumerable.Range(0, height * width * 3).Select(static at => (byte)(at * 7))];

    private static string Json(object result) => JsonSerializer.Serialize(result);

    private static async Task<HealthReportEntry> HealthAsync(ServiceProvider services) =>
        (await services.GetRequiredService<HealthCheckService>().CheckHealthAsync()).Entries["skein.default"];

    // The job ends with the option in which the two versions differ.
    private async Task CheckAsync<T>(
        string task, string job, Func<string, int, T> open, Func<T, object> expect, Func<ServedModel, object> call, int callsEach = 1,
        string[]? export = null) where T : IDisposable
    {
        string data = TaskSamples.All[task].Write(folder);
        string first = await ExportAsync(data, $"{job} 2", export), second = await ExportAsync(data, $"{job} 3", export);
        using T before = open(first, 1), after = open(second, 1);
        File.Copy(first, Served);
        using ServiceProvider services = Start();
        var model = services.GetRequiredService<ServedModel>();
        List<string> measured = [];
        using var listener = new MeterListener();
        IMeterFactory meters = services.GetRequiredService<IMeterFactory>();
        listener.InstrumentPublished = (instrument, _) =>
        {
            if (instrument.Meter.Scope == meters) listener.EnableMeasurementEvents(instrument);
        };
        listener.SetMeasurementEventCallback<double>((_, _, _, _) => measured.Add("call"));
        listener.SetMeasurementEventCallback<long>((_, _, tags, _) => measured.Add($"{tags[1].Value}"));
        listener.Start();

        File.Copy(await ExportAsync(TaskSamples.Table(folder), "--target x --model trees --trees 1"), Served, overwrite: true);
        Assert.False(model.Reload());
        HealthReportEntry health = await HealthAsync(services);
        Assert.Equal(HealthStatus.Degraded, health.Status);
        MessageAssert.Names("served.onnx…regression", health.Description!);
        Assert.Equal(Json(expect(before)), Json(call(model)));

        File.Copy(second, Served, overwrite: true);
        Assert.True(model.Reload());
        Assert.Equal(HealthStatus.Healthy, (await HealthAsync(services)).Status);
        Assert.Equal(Json(expect(after)), Json(call(model)));
        Assert.NotEqual(Json(expect(before)), Json(expect(after)));
        IEnumerable<string> calls = Enumerable.Repeat("call", callsEach);
        Assert.Equal(["refused", .. calls, "loaded", .. calls], measured);

        byte[] damaged = await File.ReadAllBytesAsync(first);
        damaged[damaged.Length / 2] ^= 1;
        await File.WriteAllBytesAsync(Served, damaged);
        Assert.False(model.Reload());
        MessageAssert.Names("checksum", (await HealthAsync(services)).Description!);
    }

    private ServiceProvider Start(Action<IServiceCollection, string>? addMore = null)
    {
        IServiceCollection services = new ServiceCollection().AddLogging().AddMetrics().AddSkeinModel(Served, Manual);
        addMore?.Invoke(services, Served);
        return services.BuildServiceProvider();
    }

    private async Task<string> ExportAsync(string data, string job, string[]? export = null)
    {
        string run = Path.Combine(folder, Guid.NewGuid().ToString());
        await NewTaskTests.JsonAsync(["train", data, .. job.Split(' '), "--run-dir", run]);
        await NewTaskTests.JsonAsync(["export", run, "--output", $"{run}.onnx", .. export ?? []]);
        return $"{run}.onnx";
    }

    private sealed record Reading(string Shop, DateOnly Day, string Promo, decimal Load);
}
