using Skein.Edge;

namespace Skein.Cli.Tests;

/// <summary>Forecasts whose time is a year in one column and its period in another.</summary>
[Trait("Tier", "Full")]
public sealed class ForecastYearColumnTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-year-column-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(4, "2026-1")]
    [InlineData(12, "2026-01")]
    [InlineData(13, "2026-1")]
    [InlineData(52, "2026-01")]
    public async Task The_forecast_continues_in_the_next_year_and_keeps_both_columns(int periods, string onDevice)
    {
        string data = Write(ListRows(periods)), output = Path.Combine(folder, "out.csv"), exported = Path.Combine(folder, "model.onnx");

        await NewTaskTests.JsonAsync(Train(data, "year,period"));
        await NewTaskTests.JsonAsync("predict", Run, data, "--output", output);
        await NewTaskTests.JsonAsync("export", Run, "--output", exported);

        string[][] forecasts = [.. File.ReadLines(output).Select(static line => line.Split(','))];
        Assert.Equal([["year", "period"], ["2026", "1"], ["2026", "2"]], forecasts.Select(static row => row[..2]));
        using var edge = EdgeForecaster.Open(exported);
        Forecast first = edge.Predict(ListRows(periods).Select(static row =>
            new Dictionary<string, object?> { ["year"] = row.Year, ["period"] = row.Period, ["units"] = row.Units }))[0];
        Assert.Equal(onDevice, first.Time);
        Assert.Equal(100 + (5 * periods), first.Prediction, 2.0);
    }

    [Theory]
    [InlineData("year,period", 2026, 31, "…line 62, column 'period': …'31' is not a month from 1 to 12…")]
    [InlineData("year,period", 26, 1, "…line 62, column 'year': …'26' is not a year…")]
    [InlineData("period,year", 2026, 1, "…takes the four-digit year first…")]
    [InlineData("year,units", 2026, 1, "'units' can be only one of …")]
    public Task A_wrong_cell_or_column_is_named(string columns, int year, int month, string message) =>
        InProcess.RefusesAsync(message, Train(Write([.. ListRows(12), (year, month, 160)]), columns));

    [Theory]
    [InlineData("Week", "", "2024,13,")]
    [InlineData("week_no", "W", "2024,13,")]
    [InlineData("month", "", "2025,1,")]
    public async Task The_name_of_the_column_decides_the_calendar(string column, string prefix, string next)
    {
        IEnumerable<string> rows = Enumerable.Range(1, 12).Select(period => $"2024.0,{prefix}{period},{100 + period}");
        string data = TaskSamples.Lines(folder, "short.csv", rows.Prepend($"year,{column},units"));
        string output = Path.Combine(folder, "out.csv");

        await NewTaskTests.JsonAsync(Train(data, $"year,{column}"));
        await NewTaskTests.JsonAsync("predict", Run, data, "--output", output);

        Assert.StartsWith(next, File.ReadLines(output).ElementAt(1), StringComparison.Ordinal);
    }

    [Fact]
    public async Task Predict_skips_the_bad_row_that_training_skipped()
    {
        string data = Write([.. ListRows(12), (2026, 31, 160)]), output = Path.Combine(folder, "out.csv");

        await NewTaskTests.JsonAsync([.. Train(data, "year,period"), "--skip-bad-rows"]);
        await NewTaskTests.JsonAsync("predict", Run, data, "--output", output, "--skip-bad-rows");

        Assert.StartsWith("2026,1,", File.ReadLines(output).ElementAt(1), StringComparison.Ordinal);
    }

    // None of these years has a 53rd week.
    private static IEnumerable<(int Year, int Period, int Units)> ListRows(int periods) =>
        Enumerable.Range(0, 5 * periods).Select(step => (2021 + (step / periods), 1 + (step % periods), 100 + step));

    private string Write(IEnumerable<(int Year, int Period, int Units)> rows) =>
        TaskSamples.Lines(folder, "sales.csv", ["year,period,units", .. rows.Select(static row => $"{row.Year},{row.Period},{row.Units}")]);

    private string[] Train(string data, string time) =>
        ["train", data, "--task", "forecast", "--target", "units", "--time-column", time, "--horizon", "2", "--run-dir", Run];
}
