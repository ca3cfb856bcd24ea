using System.Data;
using Skein.Core.Files;
using Skein.Edge;
using Skein.Export;
using Skein.TestKit;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests;

/// <summary>A member's type decides what its values mean, and training again neither loses a model nor returns a stale one.</summary>
[Trait("Tier", "Full")]
public sealed class DeclaredTypeTests : IDisposable
{
    private static readonly decimal[] Rates = [0.00m, 5.50m, 7.50m, 10.00m];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-typed-").FullName;

    private enum Route { None, Air, Sea, Rail }

    private enum Shifted { Air = 1, Sea, Rail, Road }

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    private JobSpec Job => new() { Target = "Late", Model = "trees", Trees = 20, RunDirectory = Path.Combine(folder, "run") };

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("category")]
    [InlineData("number")]
    [Trait("Platform", "x64")]
    public async Task Enums_and_decimals_match_a_file_of_integers_and_padded_rates(string type)
    {
        Parcel[] rows = [.. Enumerable.Range(0, 1600).Select(static at => new Parcel((Route)(at % 4), Rates[at / 4 % 4] * 1.0m))];
        string file = TaskSamples.Lines(
            folder, "rows.csv", ["Via,Rate,Late", .. rows.Select(static row => $"{row.Via:D},{row.Rate:F2},{row.Late:D}")]);
        using TableModel model = await new JobRunner().TrainAsync(file, Job with { Columns = [$"Via:{type}", "Rate:category"] }, Token);

        Assert.Equal(rows.Select(static row => row.Late), model.PredictMany<Route>(rows));
        Assert.Equal(1, model.Evaluate(rows).Metrics["accuracy"]);
        string exported = Path.Combine(folder, "model.onnx");
        await ModelExporter.ExportAsync(model.Path, exported);
        using var served = EdgePredictor.Open<Parcel>(exported);
        Assert.All(rows[..16], row => Assert.Equal($"{row.Late:D}", served.Predict(row).Label));
        if (type == "number") return;
        var error = Assert.Throws<UsageException>(() => model.Predict<int>(new { Via = Shifted.Air, Rate = 0m }));
        MessageAssert.Names("'Via'…Shifted…enum", error.Message);
    }

    [Fact]
    public async Task Enums_and_decimals_match_the_items_of_a_recommender()
    {
        var rows = Enumerable.Range(0, 120).Select(static at => new { User = at / 2, Item = (Route)(at % 4) }).ToArray();
        JobSpec job = new() { Task = "recommend", UserColumn = "User", ItemColumn = "Item", Factors = 2, RunDirectory = Job.RunDirectory };
        using TableModel model =
            await new JobRunner().TrainAsync(rows.Select(static row => new { row.User, Item = $"{row.Item:D}.00" }), job, Token);

        Assert.Equal(["3.00", "3.00", "3.00"], [Best("2.00"), Best(2.00m), Best(Route.Sea)]);

        string Best<T>(T item) => model.Predict<Offer>(new { User = 1, Item = item }, new() { Top = 1 }).Item;
    }

    [Fact]
    public async Task Enums_and_decimals_match_the_columns_of_a_forecast()
    {
        var rows = Enumerable.Range(0, 120).Select(static at => (Day: at, Via: (Route)(at * at % 11 % 4), Rate: Rates[at * at % 13 % 4]))
            .Select(static row => new { row.Day, row.Via, row.Rate, Sold = 50 + row.Rate + (int)row.Via }).ToArray();
        string file = TaskSamples.Lines(
            folder, "rows.csv", ["Day,Via,Rate,Sold", .. rows.Select(static row => $"{row.Day},{row.Via:D},{row.Rate},{row.Sold}")]);
        JobSpec job = Job with { Task = "forecast", Model = null, Target = "Sold", TimeColumn = "Day", Horizon = 1 };
        using TableModel model = await new JobRunner().TrainAsync(file, job with { Columns = ["Rate:category"] }, Token);
        string exported = Path.Combine(folder, "model.onnx");
        await ModelExporter.ExportAsync(model.Path, exported);
        using var served = EdgeForecaster.Open(exported);

        double expected = model.PredictMany<double>(file)[0];
        Assert.Equal(expected, model.PredictMany<double>(rows)[0]);
        Assert.Equal(expected, served.Predict(rows.Select(static row =>
            row.GetType().GetProperties().ToDictionary(static one => one.Name, one => one.GetValue(row))))[0].Prediction, 1e-3);
    }

    [Theory]
    [InlineData(5, false)]
    [InlineData(999_999, true)]
    public async Task Records_are_evaluated_with_their_weights_and_a_huge_one_gets_a_warning(int first, bool warns)
    {
        var rows = Enumerable.Range(0, 400).Select(at => new { X = at * 0.37, Late = at % 7 < 3, Share = at == 0 ? first : 1m + (at % 3) });
        using TableModel model = await new JobRunner().TrainAsync(rows, Job with { WeightColumn = "Share" }, Token);
        // An evaluation leaves out the rows that the model was trained on.
        var later = rows.Select(static row => row with { X = row.X + 0.1 });

        decimal right = later.Zip(model.PredictMany<bool>(later), static (row, late) => row.Late == late ? row.Share : 0).Sum();
        Assert.Equal((double)(right / later.Sum(static row => row.Share)), model.Evaluate(later).Metrics["accuracy"], 1e-9);
        Assert.Equal(warns, model.Summary!.Notices.Any(static notice => notice.Code == "uneven-weights"));
    }

    [Fact]
    public async Task Strings_of_digits_and_equal_decimals_are_categories()
    {
        using var table = new DataTable { Columns = { { "Zip", typeof(string) }, { "Rate", typeof(decimal) }, { "Late", typeof(bool) } } };
        var rows = Enumerable.Range(0, 300).Select(static at => new { Zip = $"8000{at % 2}", Rate = RateOf(at), Late = at % 2 == 0 });
        foreach (var row in rows) table.Rows.Add(row.Zip, row.Rate, row.Late);
        JobSpec job = Job with { Columns = ["Rate:category"] };
        Check(await new JobRunner().TrainAsync(rows, job, Token));
        Check(await new JobRunner().TrainAsync(table.CreateDataReader(), job, Token));

        static decimal RateOf(int at) => (at % 3) switch { 0 => 7.5m, 1 => 7.50m, _ => 100.0m };

        static void Check(TableModel model)
        {
            model.Dispose();
            var columns = Workloads.ModelFolder.Describe(model.Path).Preprocessing!["columns"]!.AsArray();
            Assert.Equal(
                ["100", "7.5", "80000", "80001"],
                columns.SelectMany(static column => column!["values"]!.AsArray().GetValues<string>()).Order(StringComparer.Ordinal));
        }
    }

    [Fact]
    public async Task A_last_record_that_looks_like_totals_is_trained_on_outside_the_working_directory()
    {
        var rows = Enumerable.Range(1, 100).Select(static at => new { Brand = "Esso", Litres = 2 * at, Late = at > 50 })
            .Append(new { Brand = "Total", Litres = 10_100, Late = true });
        using TableModel model = await new JobRunner().TrainAsync(rows, Job with { RunDirectory = null }, Token);
        Directory.Delete(model.Path, recursive: true);
        Assert.DoesNotContain(model.Summary!.Notices, static notice => notice.Code == "table-layout");
        Assert.Equal(UserCache.PathOf("runs"), Path.GetDirectoryName(model.Path));
    }

    [Theory]
    [InlineData("trees")]
    [InlineData("mlp")]
    public async Task Resuming_with_other_rows_starts_again(string name)
    {
        JobSpec job = Job with { Model = name, Trees = null, MaxSteps = 4, CheckpointEvery = 2, Resume = true };
        (await new JobRunner().TrainAsync(Orders(Route.Air), job, Token)).Dispose();
        using (TableModel same = await new JobRunner().TrainAsync(Orders(Route.Air), job, Token))
        {
            Assert.Equal(4, same.Summary!.ResumedFromStep);
        }

        using TableModel other = await new JobRunner().TrainAsync(Orders(Route.Sea), job with { MaxSteps = 6 }, Token);

        Assert.Null(other.Summary!.ResumedFromStep);
    }

    [Fact]
    public async Task Failed_trainings_leave_the_previous_model_with_its_job()
    {
        string run = Job.RunDirectory!;
        (await new JobRunner().TrainAsync(Orders(Route.Air), Job with { Seed = 7 }, Token)).Dispose();
        JobSpec diverging = Job with { Model = "mlp", Trees = null, Optimizer = "sgd", LearningRate = 1e30 };
        for (int attempt = 0; attempt < 2; attempt++)
        {
            await Assert.ThrowsAsync<JobFailedException>(() => new JobRunner().TrainAsync(Orders(Route.Sea), diverging, Token));
            using var kept = TableModel.Load(run);
            Assert.Equal(1, kept.Evaluate(Orders(Route.Air)).Metrics["accuracy"]);
            Assert.Equal(7, TaskOptions.OfRun(Path.Combine(run, "model")).Seed);
            MessageAssert.Names("'Via'…Int32", Assert.Throws<UsageException>(() => kept.Predict<bool>(new { Via = 1 })).Message);
        }

        using TableModel next = await new JobRunner().TrainAsync(Orders(Route.Sea), Job, Token);
        Assert.Equal(1, next.Evaluate(Orders(Route.Sea)).Metrics["accuracy"]);
        Assert.Empty(Directory.GetFiles(run, "previous-*"));
    }

    // The routes differ in frequency, so that every split lists them in the same order.
    private static IEnumerable<object> Orders(Route late) =>
        from at in Enumerable.Range(0, 1500) let via = (Route)int.Log2(1 + (at % 15)) select new { Via = via, Late = via == late };

    private sealed record Offer(string Item);

    private sealed record Parcel(Route? Via, decimal Rate)
    {
        public Route Late => Via == Route.None || Rate == 7.5m ? Route.Air : Route.None;
    }
}
