using System.Globalization;
using System.Text.Json;
using Skein.Data.Preprocessing;
using Skein.Edge;

namespace Skein.Cli.Tests;

/// <summary><c>--task forecast</c>, on sales whose rule is known.</summary>
[Trait("Tier", "Full")]
public sealed class ForecastTests : IDisposable
{
    private const int Days = 200, Horizon = 7;

    private static readonly double[] Week = [0, 2, 4, 3, 10, 25, -15];
    private static readonly DateOnly First = new(2023, 8, 10);

    private readonly string folder = Directory.CreateTempSubdirectory("skein-forecast-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Forecasts_follow_trend_season_and_promotions_in_the_model_and_in_its_export()
    {
        string[] all = Sales(shops: 4, Days + Horizon), rows = [.. all.Skip(1).Where(static (_, at) => at % 31 != 5 || at > 400)];
        // The last week has no sales yet, which makes its promotions a plan.
        rows = [.. rows.Select(static row => DayOf(row) < Days ? row : row[..(row.LastIndexOf(',') + 1)])];
        new Random(1).Shuffle(rows);
        string data = TaskSamples.Lines(folder, "sales.csv", [all[0], .. rows]);

        JsonElement run = await TrainAsync(data);
        await NewTaskTests.JsonAsync("export", At("run"), "--output", At("model.onnx"));
        string[][] forecasts = await PredictAsync(At("run"), data);

        Assert.Equal(["shop", "day", "prediction", "lower", "upper"], forecasts[0]);
        Assert.Equal(4 * Horizon, forecasts.Length - 1);
        Assert.Equal(
            Enumerable.Range(Days, Horizon).Select(static day => $"{First.AddDays(day):O}"), forecasts[1..8].Select(static r => r[1]));
        // The noise alone has a mean absolute error of 1.5, and a promotion adds 30.
        Assert.InRange(
            forecasts[1..].Average(static row => Math.Abs(Number(row[2]) - Expected(int.Parse(row[0], null), DayOf(row[1])))), 0, 4);
        Assert.All(forecasts[1..], static row => Assert.InRange(Number(row[2]), Number(row[3]), Number(row[4])));
        Assert.InRange(Metric(run, "mae"), 1.4, 0.5 * Metric(run, "mae", "baseline_metrics"));
        Assert.InRange(Metric(run, "coverage"), 0.7, 0.9);
        Assert.Equal(Metric(run, "mae"), Metric(await NewTaskTests.JsonAsync("evaluate", At("model.onnx"), data), "mae", "metrics"), 1e-4);

        using var edge = EdgeForecaster.Open(At("model.onnx"));
        IReadOnlyList<Forecast> onDevice = edge.Predict(rows.Select(row => all[0].Split(',').Zip(row.Split(','))
            .ToDictionary(static cell => cell.First, static cell => (object?)cell.Second)));
        Assert.Equal(forecasts[1..].Select(static row => (row[0], row[1])), onDevice.Select(static one => (one.Series!, one.Time)));
        Assert.Equal(
            forecasts[1..].SelectMany(static row => row[2..]).Select(Number),
            onDevice.SelectMany(static one => (double[])[one.Prediction, one.Lower, one.Upper]), static (a, b) => Math.Abs(a - b) < 1e-3);
    }

    [Fact]
    public async Task A_column_that_is_not_known_in_advance_does_not_improve_the_score()
    {
        var random = new Random(2);
        double[] sales = [.. Enumerable.Range(0, 600).Select(_ => (double)random.Next(100))];
        string data = TaskSamples.Lines(folder, "till.csv", [
            "shop,day,receipts,sales", .. sales.Select(static (value, day) => $"a,{day},{2 * value},{value}")]);

        JsonElement honest = await TrainAsync(data);
        JsonElement declared = await TrainAsync(data, "--known-columns", "receipts", "--run-dir", At("known"));

        // No forecast of uniform noise has a mean absolute error below a quarter of its range.
        Assert.InRange(Metric(honest, "mae"), 22, 29);
        Assert.InRange(Metric(declared, "mae"), 0, 8);
        Assert.Equal("naive: the last value", honest.GetProperty("baseline").GetString());
    }

    [Theory]
    [InlineData(10, false)]
    [InlineData(5000, true)]
    public async Task Intervals_that_miss_the_held_out_noise_are_widened_with_a_note(int laterNoise, bool expected)
    {
        var random = new Random(3);
        IEnumerable<string> rows =
            from shop in Enumerable.Range(0, 8)
            from day in Enumerable.Range(0, 60)
            let noise = day < 48 ? 10 : laterNoise
            select $"{shop},{day},{100_000 + random.Next(-noise, noise)}";

        JsonElement run = await TrainAsync(TaskSamples.Lines(folder, "noise.csv", rows.Prepend("shop,day,sales")));

        Assert.Equal(expected, run.GetProperty("notices").ToString().Contains("were widened", StringComparison.Ordinal));
    }

    [Fact]
    public async Task The_baseline_is_the_seasonal_naive_forecast_from_every_held_out_origin()
    {
        string[] rows = Sales(shops: 1, days: 100);
        double[] y = [.. rows.Skip(1).Select(static row => Number(row.Split(',')[^1]))];

        JsonElement run = await TrainAsync(TaskSamples.Lines(folder, "one.csv", rows), "--ignore", "promo", "--trees", "3");

        double[] errors =
            [.. from origin in Enumerable.Range(79, 20) from day in Enumerable.Range(origin + 1, Horizon)
             where day < 100 select y[day] - y[day - 7]];
        double mae = errors.Average(Math.Abs), unit = Enumerable.Range(7, 73).Average(day => Math.Abs(y[day] - y[day - 7]));
        Assert.Equal("seasonal naive", run.GetProperty("baseline").GetString());
        Assert.Equal(errors.Length, run.GetProperty("test_rows").GetInt32());
        Assert.Equal(mae, Metric(run, "mae", "baseline_metrics"), 1e-9);
        Assert.Equal(mae / unit, Metric(run, "mase", "baseline_metrics"), 1e-9);
        Assert.Equal(Math.Sqrt(errors.Average(static error => error * error)), Metric(run, "rmse", "baseline_metrics"), 1e-9);
    }

    [Fact]
    public async Task A_growing_series_is_extrapolated_and_a_new_one_needs_a_single_row()
    {
        static double Truth(int month) => 100 * Math.Pow(1.02, month) * (1 + (0.3 * Math.Sin(month * Math.Tau / 12)));
        string[] rows =
            ["shop,day,sales", .. Enumerable.Range(0, 72).Select(static m => $"a,{2010 + (m / 12)}-{(m % 12) + 1:00},{Truth(m):F0}")];
        await TrainAsync(TaskSamples.Lines(folder, "months.csv", rows));

        string[][] forecasts = await PredictAsync(At("run"), TaskSamples.Lines(folder, "history.csv", [.. rows, "new,2015-12,50"]));

        Assert.Equal(("2016-01", "2016-07"), (forecasts[1][1], forecasts[7][1]));
        Assert.All(forecasts[1..8], static (row, step) => Assert.InRange(Number(row[2]) / Truth(72 + step), 0.97, 1.03));
        Assert.All(forecasts[8..], static row => Assert.Equal(50, Number(row[2]), 1e-6));
    }

    [Fact]
    public async Task Series_without_sales_do_not_narrow_the_intervals_of_others()
    {
        var random = new Random(3);
        string data = TaskSamples.Lines(folder, "idle.csv", [
            "shop,day,sales",
            .. from shop in Enumerable.Range(0, 12) from day in Enumerable.Range(0, 100)
               select $"{shop},{day},{(shop < 2 ? 100 + random.Next(100) : 0)}"]);
        await TrainAsync(data, "--trees", "3");

        string[][] forecasts = await PredictAsync(At("run"), data);

        // 80 % of the noise is within a range of 80.
        Assert.InRange(forecasts[1..15].Average(static row => Number(row[4]) - Number(row[3])), 50, 130);
        Assert.All(forecasts[15..], static row => Assert.Equal(0, Number(row[4]), 1e-9));
    }

    [Fact]
    public async Task Intervals_adapt_to_a_random_walk_after_training_on_noise()
    {
        var random = new Random(7);
        await TrainAsync(WriteShops("noise.csv", 4, 100, (_, _) => 5000 + random.Next(21)), "--trees", "3");
        int level = 5000;
        string walks = WriteShops("walks.csv", 4, 600, (_, _) => level += random.Next(-10, 11));

        JsonElement result = await NewTaskTests.JsonAsync("evaluate", At("run"), walks);

        Assert.InRange(Metric(result, "coverage", "metrics"), 0.77, 0.83);
    }

    [Fact]
    public async Task A_short_backtest_of_many_series_has_a_narrow_confidence_interval()
    {
        var random = new Random(8);
        string data = WriteShops("noise.csv", 30, 75, (_, _) => 500 + random.Next(100));

        JsonElement run = await TrainAsync(data, "--trees", "3");

        // An absolute error has a mean of 25 and a deviation of 14.4, so the interval of 450 of them in four blocks is about 4.3 wide.
        JsonElement ends = run.GetProperty("test_intervals").GetProperty("mae");
        Assert.InRange(25, ends[0].GetDouble(), ends[1].GetDouble());
        Assert.InRange(ends[1].GetDouble() - ends[0].GetDouble(), 0, 7);
    }

    [Fact]
    public async Task A_season_that_few_series_have_is_named_and_sets_the_baseline()
    {
        var random = new Random(9);
        string data = WriteShops("few.csv", 12, 70, (shop, day) =>
            shop < 2 ? 1000 + random.Next(100) + (day % 7 > 4 ? 70 : 0) : 50 + random.Next(10));

        string[] lines = await InProcess.SucceedsAsync(
            [.. Command(data), "--horizon", "7", "--trees", "3", "--run-dir", At("run"), "--json"]);

        // One of the other ten may seem seasonal by chance.
        Assert.Matches("a season of 7 steps in [23] series", lines[2]);
        Assert.Equal("seasonal naive", JsonElement.Parse(lines[^1]).GetProperty("baseline").GetString());
    }

    [Fact]
    public Task Months_without_their_year_are_refused_with_advice() => InProcess.RefusesAsync(
        "…duplicate time 1 …--time-column YEAR,MONTH…",
        [.. Command(TaskSamples.Lines(folder, "months.csv", ["shop,year,day,sales", "a,2023,1,5", "a,2023,2,6", "a,2024,1,7"])),
         "--horizon", "2", "--run-dir", At("run")]);

    [Fact]
    public async Task A_new_series_that_has_been_negative_gets_negative_forecasts()
    {
        await TrainAsync(TaskSamples.Lines(folder, "one.csv", Sales(shops: 1, days: 100)), "--ignore", "promo", "--trees", "3");
        string[] rows = [.. Enumerable.Range(0, 69).Select(static day => $"new,{First.AddDays(day):O},{(day % 7 == 6 ? -15 : 10)}")];

        string[][] forecasts = await PredictAsync(At("run"), TaskSamples.Lines(folder, "history.csv", ["shop,day,sales", .. rows]));

        Assert.Equal(-15, Number(forecasts[1][2]), 1.0);
    }

    [Fact]
    public async Task A_trend_continues_over_a_horizon_longer_than_the_history()
    {
        var random = new Random(4);
        string data = TaskSamples.Lines(folder, "short.csv", [
            "shop,day,sales", .. Enumerable.Range(0, 30).Select(day => $"a,{day},{(10 * day) + random.Next(10)}")]);
        await NewTaskTests.JsonAsync([.. Command(data), "--horizon", "200", "--trees", "3", "--run-dir", At("run")]);

        string[][] forecasts = await PredictAsync(At("run"), data);

        Assert.Equal(2295, Number(forecasts[200][2]), 200.0);
    }

    [Theory]
    [InlineData("0", "1", 40)]
    [InlineData("", "fair", 40)]
    [InlineData("", "0.25", 40)]
    [InlineData("9.5", "7.5", 170)]
    public async Task Two_events_are_enough_to_move_a_forecast(string usual, string marked, int first)
    {
        var random = new Random(5);
        string data = TaskSamples.Lines(folder, "events.csv", [
            "shop,day,event,sales",
            .. from day in Enumerable.Range(0, Days + Horizon)
               let isEvent = day == first || day == first + 17 || day == Days + 2
               let sales = day < Days ? $"{190 + random.Next(21) + (isEvent ? 120 : 0)}" : ""
               select $"a,{First.AddDays(day):O},{(isEvent ? marked : usual)},{sales}"]);
        await TrainAsync(data, "--known-columns", "event", "--trees", "3");

        string[][] forecasts = await PredictAsync(At("run"), data);

        Assert.All(forecasts[1..], static (row, step) => Assert.Equal(step == 2 ? 320 : 200, Number(row[2]), 20.0));
    }

    [Fact]
    public async Task Transactions_of_shops_and_items_give_the_forecasts_of_their_daily_sums()
    {
        var random = new Random(6);
        (string Key, int Count)[] days =
        [
            .. from series in (string[])["a,b;c", "a;b,c", "a;c"] from day in Enumerable.Range(0, 60)
               select ($"{series};{First.AddDays(day):O}", day == 0 || series == "a;c" ? 1 + (day % 7) : day > 56 ? 0 : random.Next(4)),
        ];
        const string Header = "shop;item;day;sales";
        string[] rows = [.. days.SelectMany(static day => Enumerable.Range(0, day.Count).Select(at => $"{day.Key}T1{at / 2}:30:00;2"))];
        string sold = TaskSamples.Lines(folder, "sold.csv", [Header, .. rows]);
        string sums = TaskSamples.Lines(folder, "sums.csv", [Header, .. days.Select(static day => $"{day.Key};{2 * day.Count}")]);

        JsonElement plain = await TrainAsync(sums, "--group-column", "item", "--trees", "3", "--run-dir", At("sums"));
        await TrainAsync(sold, "--group-column", "item", "--trees", "3", "--frequency", "day");
        await NewTaskTests.JsonAsync("export", At("run"), "--output", At("model.onnx"));

        // Release e6fa931b would misread the plan if it found it.
        JsonElement stored = JsonElement.Parse(File.ReadAllText(Path.Combine(At("sums"), "model", "model.json")));
        Assert.False(stored.GetProperty("preprocessing").TryGetProperty("series", out _));
        string[][] expected = await PredictAsync(At("sums"), sums);
        Assert.Equal(["shop", "item", "day", "prediction", "lower", "upper"], expected[0]);
        Assert.Equal(expected, await PredictAsync(At("run"), sold));
        Assert.Equal(Metric(plain, "mae"), Metric(await NewTaskTests.JsonAsync("evaluate", At("run"), sold), "mae", "metrics"), 1e-9);
        using var edge = EdgeForecaster.Open(At("model.onnx"));
        IReadOnlyList<Forecast> onDevice = edge.Predict(rows.Select(static row =>
            Header.Split(';').Zip(row.Split(';')).ToDictionary(static cell => cell.First, static cell => (object?)cell.Second)));
        Assert.Equal(["a,b;c", "a;b,c", "a;c"], onDevice.Select(static one => string.Join(';', one.Groups)).Distinct());
        Assert.All(onDevice, (one, at) => Assert.Equal(Number(expected[at + 1][^3]), one.Prediction, 1e-4));
    }

    [Theory]
    [InlineData("mean", "--target sales")]
    [InlineData("last", "--target sales")]
    [InlineData("count", "--target sales")]
    [InlineData("count", "--ignore sales")]
    public async Task Periods_give_the_forecasts_of_a_table_that_was_combined_beforehand(string kind, string role)
    {
        // A day with n values has 2n, ..., 4, 2, the latest first, and one row without a value.
        var random = new Random(2);
        (string Day, int Count)[] days =
            [.. Enumerable.Range(0, 60).Select(day => ($"{First.AddDays(day):O}", day % 11 == 5 ? 0 : random.Next(1, 5)))];
        (string Time, int? Sales)[] rows =
        [
            .. from day in days
               where day.Count > 0
               from hour in Enumerable.Range(1, day.Count + 1).Reverse()
               select ($"{day.Day}T1{hour}:00:00", hour > day.Count ? null : (int?)(2 * hour)),
        ];
        string sold = TaskSamples.Lines(folder, "sold.csv", ["day,sales", .. rows.Select(static row => $"{row.Time},{row.Sales}")]);
        string daily = TaskSamples.Lines(folder, "daily.csv", ["day,sales", .. days.Select(day => $"{day.Day},{Combine(day.Count)}")]);
        string[] job = ["--task", "forecast", "--time-column", "day", "--horizon", "3", "--trees", "3", "--run-dir"];

        await NewTaskTests.JsonAsync(["train", daily, .. job, At("daily"), "--target", "sales"]);
        await NewTaskTests.JsonAsync(["train", sold, .. job, At("run"), "--frequency", "day", "--per-period", kind, .. role.Split(' ')]);
        await NewTaskTests.JsonAsync("export", At("run"), "--output", At("model.onnx"));

        string[][] expected = await PredictAsync(At("daily"), daily);
        Assert.Equal(expected, await PredictAsync(At("run"), sold));
        using var edge = EdgeForecaster.Open(At("model.onnx"));
        IReadOnlyList<Forecast> onDevice =
            edge.Predict(rows.Select(static row => new Dictionary<string, object?> { ["day"] = row.Time, ["sales"] = row.Sales }));
        Assert.All(expected[1..], (row, at) => Assert.Equal(Number(row[1]), onDevice[at].Prediction, 1e-4));

        int? Combine(int count) => kind switch
        {
            "count" => count > 0 && role == "--ignore sales" ? count + 1 : count,
            _ when count == 0 => null,
            "mean" => count + 1,
            _ => 2 * count,
        };
    }

    [Fact]
    public async Task A_table_is_split_by_the_combinations_of_a_list_of_group_columns()
    {
        string data = TaskSamples.Lines(folder, "table.csv", [
            "shop,item,x,y", .. Enumerable.Range(0, 170).Select(static row => $"{row % 2},{row % 5},{row}.5,{row * row % 31}.5")]);
        string config = TaskSamples.Lines(folder, "job.yaml", ["group_column: [shop, item]", "target: y", "model: trees", "trees: 2"]);

        JsonElement run =
            await NewTaskTests.JsonAsync("train", data, "--config", config, "--validation-split", "0.3", "--run-dir", At("run"));

        // Three of ten groups, which neither column alone could give.
        Assert.Equal(51, run.GetProperty("test_rows").GetInt32());
        Assert.Equal("shop,item", run.GetProperty("validation").GetProperty("group_column").GetString());
    }

    [Theory]
    [InlineData("…line 22: …days without rows follow…", "0,1023-08-12,0,1", "--horizon 2 --frequency day")]
    [InlineData("…line 22: 'day' has the duplicate time 2023-08-12 …'0', as in …line 4…", "0,2023-08-12,0,1", "--horizon 2")]
    [InlineData("…line 22, column 'day': the row has no place in a series…", "0,,0,1", "--horizon 2")]
    [InlineData("--task forecast needs --horizon…", "", "")]
    [InlineData("--known-columns names 'sales'…", "", "--horizon 2 --known-columns sales")]
    [InlineData("--per-period needs the period…", "", "--horizon 2 --per-period mean")]
    [InlineData("--window does not apply…", "", "--horizon 2 --window 3")]
    public async Task Bad_series_and_options_are_refused(string message, string row, string options)
    {
        string data = TaskSamples.Lines(folder, "bad.csv", [.. Sales(shops: 1, days: 20), row]);

        await InProcess.RefusesAsync(
            message, [.. Command(data), .. options.Split(' ', StringSplitOptions.RemoveEmptyEntries), "--run-dir", At("run")]);

        Assert.False(Directory.Exists(At("run")));
    }

    /// <summary>Returns the lines of a file of daily sales: a level and a trend for each shop, a week, promotions and noise.</summary>
    // The 200 days end on Sunday, 25 February.
    [Theory]
    [InlineData(200, 7, "2024-02-26")]
    [InlineData(197, 7, "2024-02-19")]
    [InlineData(198, 5, "2024-02-26")]
    public async Task An_incomplete_last_week_is_forecast_instead_of_learned(int days, int openDays, string next)
    {
        IEnumerable<string> rows = Sales(shops: 1, days).Skip(1).Where(row => (DayOf(row) + 3) % 7 < openDays);
        string data = TaskSamples.Lines(folder, "sold.csv", ["shop,day,sales", .. rows.Select(static row => $"{row[..12]},10")]);
        await TrainAsync(data, "--trees", "3", "--frequency", "week");

        string[] first = (await PredictAsync(At("run"), data))[1];

        Assert.Equal(next, first[1]);
        Assert.Equal(10.0 * openDays, Number(first[2]), 2.0);
    }

    [Fact]
    public async Task A_model_that_clearly_loses_its_backtest_gives_the_forecasts_of_the_baseline()
    {
        // Noise around a level turns into a slow climb, which the last value follows best.
        var random = new Random(1);
        string data = WriteShops("climb.csv", shops: 4, days: 300, (_, day) => day < 240 ? 1000 + random.Next(-9, 10) : 760 + day);

        JsonElement run = await NewTaskTests.JsonAsync([.. Command(data), "--horizon", "3", "--run-dir", At("run")]);
        await NewTaskTests.JsonAsync("export", At("run"), "--output", At("model.onnx"));

        Assert.Equal(Metric(run, "mae", "baseline_metrics"), Metric(run, "mae"));
        foreach (string model in (string[])[At("run"), At("model.onnx")])
        {
            string[][] forecasts = await PredictAsync(model, data);
            Assert.Equal(Enumerable.Repeat(760.0 + 299, 4 * 3), forecasts[1..].Select(static row => Number(row[2])));
        }
    }

    [Fact]
    public async Task Intervals_that_miss_most_of_the_backtest_are_widened()
    {
        var random = new Random(1);
        string data = WriteShops("noisier.csv", shops: 4, days: 300, (_, day) => 100_000 + Noise(day));

        JsonElement run = await NewTaskTests.JsonAsync([.. Command(data), "--horizon", "3", "--run-dir", At("run")]);

        Assert.InRange(Metric(await NewTaskTests.JsonAsync("evaluate", At("run"), data), "coverage", "metrics"), 0.75, 0.9);
        Assert.Contains("widened", run.GetRawText(), StringComparison.Ordinal);

        int Noise(int day) => (int)(20 * AnomalyTests.Normal(random) * Math.Pow(1.1, Math.Max(0, day - 240)));
    }

    internal static string[] Sales(int shops, int days)
    {
        var random = new Random(1);
        return
        [
            "shop,day,promo,sales",
            .. from shop in Enumerable.Range(0, shops)
               from day in Enumerable.Range(0, days)
               select FormattableString.Invariant(
                   $"{shop},{First.AddDays(day):O},{Promotion(shop, day)},{Expected(shop, day) + (6 * random.NextDouble()) - 3:F2}"),
        ];
    }

    private static int Promotion(int shop, int day) => ValidationSplit.Mix((ulong)((1000 * shop) + day)) % 5 == 0 ? 1 : 0;

    private static double Expected(int shop, int day) => (100 * (shop + 1)) + (0.2 * day) + Week[day % 7] + (30 * Promotion(shop, day));

    private static int DayOf(string row) =>
        DateOnly.Parse(row.Split(',').First(static cell => cell.Length == 10), CultureInfo.InvariantCulture).DayNumber - First.DayNumber;

    private static double Number(string cell) => double.Parse(cell, CultureInfo.InvariantCulture);

    private static double Metric(JsonElement result, string name, string of = "test_metrics") =>
        result.GetProperty(of).GetProperty(name).GetDouble();

    private static string[] Command(string data) =>
        ["train", data, "--task", "forecast", "--target", "sales", "--time-column", "day", "--group-column", "shop"];

    private string At(string name) => Path.Combine(folder, name);

    private string WriteShops(string name, int shops, int days, Func<int, int, int> sales) => TaskSamples.Lines(folder, name, [
        "shop,day,sales",
        .. from shop in Enumerable.Range(0, shops) from day in Enumerable.Range(0, days)
           select $"{shop},{First.AddDays(day):O},{sales(shop, day)}"]);

    private Task<JsonElement> TrainAsync(string data, params string[] options) => NewTaskTests.JsonAsync(
        [.. Command(data), "--horizon", $"{Horizon}", .. options,
         .. options.Contains("--run-dir") ? [] : (string[])["--run-dir", At("run")]]);

    private async Task<string[][]> PredictAsync(string model, string data)
    {
        await NewTaskTests.JsonAsync("predict", model, data, "--output", At("forecasts.csv"));
        return [.. File.ReadLines(At("forecasts.csv")).Select(static line => line.Split(','))];
    }
}
