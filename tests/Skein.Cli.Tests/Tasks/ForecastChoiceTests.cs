using System.Globalization;
using System.Text.Json;
using Skein.Collectives;
using Skein.TestKit;
using Skein.Workloads.Forecasting;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests;

/// <summary>The columns, the widths and the charts that a forecast chooses.</summary>
[Trait("Tier", "Full")]
public sealed class ForecastChoiceTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-choice-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    public void Related_and_named_columns_are_chosen_without_the_scored_period(int ranks)
    {
        var job = new TaskOptions { Data = WriteShops(), Target = "sales", GroupColumn = "shop", TimeColumn = "day", Horizon = 2 };

        Ranks.Run(ranks, TransportKind.InProcess, group =>
        {
            var data = ForecastData.Open(job with { Group = SharedReading.Of(group), Column = ["Named:number"] });

            Assert.Equal(["ads", "named", "promo", "region"], data.Plan.Columns.Select(static column => column.Name));
            Assert.Contains(data.Outline.Notices, static note => note.Text.Contains("'clerk', 'late', 'phone'", StringComparison.Ordinal));
        });
    }

    [Theory]
    [InlineData("learning_rate=0.8", "ads day promo sales shop")]
    [InlineData("learning_rate=0.0001 --ignore promo", "day sales shop")]
    public async Task The_saved_model_needs_only_the_columns_with_an_effect(string rate, string columns)
    {
        string data = WriteShops();
        JsonElement run = await TrainAsync(data, $"--horizon 2 --trees 2 --tree-option num_leaves=3 --tree-option {rate}");
        string[][] rows = [.. File.ReadLines(data).Select(static line => line.Split(','))];
        int[] kept = Array.ConvertAll(columns.Split(' '), name => Array.IndexOf(rows[0], name));
        string history = TaskSamples.Lines(folder, "history.csv", rows.Select(row => string.Join(',', kept.Select(at => row[at]))));

        JsonElement result = await NewTaskTests.JsonAsync("evaluate", Run, history);

        Assert.Equal(columns.Split(' '), run.GetProperty("used_columns").EnumerateObject().Select(static one => one.Name).Order());
        Assert.Equal(run.GetProperty("test_metrics").ToString(), result.GetProperty("metrics").ToString());
        Assert.Contains("no effect on the trained model", run.GetProperty("notices").ToString(), StringComparison.Ordinal);
        Assert.All(
            Directory.GetFiles(Path.Combine(Run, "model")),
            static file => Assert.DoesNotContain("planted", File.ReadAllText(file), StringComparison.Ordinal));
    }

    [Fact]
    public void The_buyers_of_transactions_are_left_out_although_they_explain_the_totals()
    {
        var random = new Random(1);
        IEnumerable<string> rows =
            from day in Enumerable.Range(0, 150)
            let fair = random.Next(7) == 0 ? 1 : 0
            from order in Enumerable.Range(0, random.Next(1, 5))
            select $"{new DateOnly(2024, 1, 1).AddDays(day):O},buyer{order},{fair},{100 + (300 * fair) + random.Next(9)}";
        string data = TaskSamples.Lines(folder, "orders.csv", ["day,buyer,fair,sales", .. rows]);

        var prepared = ForecastData.Open(new() { Data = data, Target = "sales", TimeColumn = "day", Horizon = 2, Frequency = "day" });

        Assert.Equal("fair", Assert.Single(prepared.Plan.Columns).Name);
    }

    [Fact]
    public void A_category_that_describes_whole_hours_stays_in_hourly_totals()
    {
        var random = new Random(1);
        IEnumerable<string> rows =
            from hour in Enumerable.Range(0, 200)
            let tariff = random.Next(3)
            from order in Enumerable.Range(0, 3)
            select $"{DateTime.UnixEpoch.AddHours(hour).AddMinutes(order):s},buyer{order},tariff{tariff},{(50 * tariff) + random.Next(9)}";
        string data = TaskSamples.Lines(folder, "orders.csv", ["time,buyer,tariff,sales", .. rows]);

        var prepared = ForecastData.Open(new() { Data = data, Target = "sales", TimeColumn = "time", Horizon = 2, Frequency = "hour" });

        Assert.Equal("tariff", Assert.Single(prepared.Plan.Columns).Name);
    }

    [Fact]
    public async Task One_past_holiday_moves_the_forecast_of_the_next()
    {
        var random = new Random(1);
        IEnumerable<string> rows =
            from day in Enumerable.Range(0, 200)
            let holiday = day == 90 ? 1 : 0
            select $"a,{day},{holiday},{95 + random.Next(11) - (70 * holiday)}";
        string data = TaskSamples.Lines(folder, "days.csv", ["shop,day,holiday,sales", .. rows]);
        await TrainAsync(data, "--horizon 2 --trees 2");
        await File.AppendAllLinesAsync(data, ["a,200,0,", "a,201,1,"]);

        string[][] forecasts = await PredictAsync(data);

        Assert.Equal([100, 30], forecasts.Select(static row => Parse(row[2])), static (a, b) => Math.Abs(a - b) < 10);
    }

    [Fact]
    public async Task Retraining_keeps_a_column_that_does_not_help_this_time()
    {
        string data = WriteShops();
        await TrainAsync(data, "--horizon 2 --trees 2 --tree-option num_leaves=3 --tree-option learning_rate=0.8");
        IEnumerable<string> rows = File.ReadLines(data).Select(static (row, at) => at == 0 ? row : $"{row[..row.LastIndexOf(',')]},5");
        string flat = TaskSamples.Lines(folder, "flat.csv", rows);

        JsonElement run = await NewTaskTests.JsonAsync("train", flat, "--init-from", Run, "--trees", "1", "--run-dir", $"{Run}2");

        Assert.True(run.GetProperty("used_columns").TryGetProperty("ads", out _));
    }

    [Fact]
    public async Task The_intervals_of_a_short_series_do_not_collapse()
    {
        var random = new Random(1);
        IEnumerable<string> rows =
            from month in Enumerable.Range(0, 29)
            let peak = (month % 12) switch { 9 => 1000, 10 => 3000, _ => 0 }
            select $"a,{new DateOnly(2010, 1, 1).AddMonths(month):O},{1000 + (5 * month) + peak + random.Next(170)}";
        string data = TaskSamples.Lines(folder, "months.csv", ["shop,day,sales", .. rows]);
        await TrainAsync(data, "--horizon 6 --trees 2");

        double[] widths = Array.ConvertAll(await PredictAsync(data), static row => Parse(row[4]) - Parse(row[2]));

        Assert.True(widths.Index().All(one => widths.Skip(one.Index).Min() > 0.7 * one.Item));
    }

    [Fact]
    public async Task The_charts_have_the_largest_series_with_the_future_of_predict()
    {
        var random = new Random(1);
        IEnumerable<string> rows =
            from shop in Enumerable.Range(0, 55)
            from day in Enumerable.Range(1, 20)
            select $"{shop},2024-03-{day:00},{(100 * shop) + random.Next(20)}";
        string data = TaskSamples.Lines(folder, "many.csv", ["shop,day,sales", .. rows]);

        JsonElement chart = (await TrainAsync(data, "--horizon 2 --trees 2")).GetProperty("task_charts").GetProperty("forecast");

        JsonElement[] shown = [.. chart.GetProperty("largest").EnumerateArray()];
        Assert.Equal(55, chart.GetProperty("series_count").GetInt32());
        Assert.Equal(Enumerable.Range(5, 50).Reverse(), shown.Select(static one => int.Parse($"{one.GetProperty("series")}", null)));
        Assert.Equal(
            Enumerable.Range(1, 22).Select(static day => $"2024-03-{day:00}"), shown[0].GetProperty("times").Deserialize<string[]>());
        Assert.Equal(
            (await PredictAsync(data))[^1][2..].Select(Parse),
            shown[0].GetProperty("future").EnumerateObject().Select(static line => line.Value[1].GetDouble()),
            static (a, b) => Math.Abs(a - b) < 1e-3);
    }

    private static double Parse(string cell) => double.Parse(cell, CultureInfo.InvariantCulture);

    // Sales follow the ads of two days before, the day's promotion and the region's weather. 'late' matters only in the scored period.
    private string WriteShops()
    {
        const int Days = 100;
        var random = new Random(1);
        int[][] weather = [Draw(40), Draw(40)];
        IEnumerable<string> rows =
            from shop in Enumerable.Range(0, 12)
            let ads = Draw(200)
            from day in Enumerable.Range(0, Days)
            let promo = random.Next(8) == 0 ? 1 : 0
            let late = random.Next(300)
            let sales = 1000 + ads[day] + (100 * promo) + (3 * weather[shop % 2][day]) + (day >= 80 ? late : 0)
            select $"{shop},{day},{ads[day + 2]},{promo},planted{shop % 2},planted{shop},planted{random.Next(30)},{late},"
                + $"{random.Next(99)},{sales}";
        return TaskSamples.Lines(folder, "shops.csv", ["shop,day,ads,promo,region,phone,clerk,late,named,sales", .. rows]);

        int[] Draw(int limit) => [.. Enumerable.Range(0, Days + 2).Select(_ => random.Next(limit))];
    }

    private Task<JsonElement> TrainAsync(string data, string options) => NewTaskTests.JsonAsync(
        ["train", data, .. $"--task forecast --target sales --time-column day --group-column shop {options}".Split(' '), "--run-dir", Run]);

    private async Task<string[][]> PredictAsync(string data)
    {
        string output = Path.Combine(folder, "forecasts.csv");
        await NewTaskTests.JsonAsync("predict", Run, data, "--output", output);
        return [.. File.ReadLines(output).Skip(1).Select(static line => line.Split(','))];
    }
}
