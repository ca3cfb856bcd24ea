using Skein.Data.Storage;
using Skein.Data.Tables.Series;
using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Data.Tests;

/// <summary>The parts of a forecast before its trees: times, sums, effects, outliers and the classical methods.</summary>
public sealed class ForecastPartsTests
{
    private static readonly ForecastPlan Daily = new("y", null, new("t", TimeNotation.Date), new(SeriesTime.Day, StepUnit.Second), 2, [])
    {
        Smoothing = new(7, 0.5, 0, 0.1, 0, 0),
        Cycles = [],
        Calendar = [],
        ClassicalSeason = 7,
    };

    [Theory]
    [InlineData("202450 202451", "202452 202501")]
    [InlineData("202051 202052", "202053 202101")]
    [InlineData("2024-50 2024-51", "2024-52 2025-01")]
    [InlineData("202410 202411", "202412 202501")]
    [InlineData("20234 20241 20242 20243", "20244 20251")]
    [InlineData("202304 202401 202402 202403", "202404 202501")]
    [InlineData("202312 202313 202401 202412", "202413 202501")]
    [InlineData("202252 202253 202301 202353", "202401 202402")]
    [InlineData("2024364 2024365", "2024366 2025001")]
    [InlineData("2024123121 2024123122", "2024123123 2025010100")]
    [InlineData("202412312300 202412312330", "202501010000 202501010030")]
    [InlineData("200097 200098", "200099 200100")]
    [InlineData("2023 2024", "2025 2026")]
    public void Periods_without_a_unit_roll_over(string history, string future)
    {
        string[] cells = history.Split(' ');
        var table = Table.FromColumns(Column.FromTexts("t", cells));

        TimeColumn time = PeriodInference.Run(table, SeriesRows.InferTime(table, "t", new Dictionary<string, ColumnType>()));

        History rows = HistoryOf(time, [.. cells.Select(static cell => ("", cell, 1.0))]);
        Frequency frequency = FrequencyInference.Run([[.. rows.Times]], time.AreDates, ReadingGroup.Alone)!;
        TimeSeries series = TimeSeries.Of(Daily with { Time = time, Frequency = frequency }, rows, null)[0];
        Assert.Equal(future.Split(' '), series.Future().Select(one => time.Format(one.Time)));
    }

    [Theory]
    [InlineData("day", "2024-02-27T00:10+02:00 2024-02-27T23:59+02:00 2024-02-29T08:00+02:00 2024-03-01T08:00+02:00", "2024-03-02")]
    [InlineData("week", "2024-12-16 2024-12-22 2025-01-01 2025-01-06", "2025-01-13")]
    [InlineData("month", "2023-12-01 2023-12-31 2024-02-29 2024-03-05", "2024-04-01")]
    [InlineData(
        "hour", "2024-03-01T22:00+05:30 2024-03-01T22:59+05:30 2024-03-02T00:30+05:30 2024-03-02T01:01+05:30", "2024-03-02T02:00:00+05:30")]
    public void Periods_are_summed_and_absent_ones_are_zero_up_to_the_end_of_the_table(string period, string times, string next)
    {
        string[] at = times.Split(' ');
        ForecastPlan plan = Daily with { SummedBy = period, Frequency = new PeriodSums(period).Frequency };
        History rows = HistoryOf(plan.Time, [("a", at[2], 8), ("a", at[0], 1), ("b", at[3], 5), ("a", at[1], 2), ("a", at[1], 2)]);

        TimeSeries[] series = TimeSeries.Of(plan, rows, null);

        Assert.Equal([5.0, 0, 8, 0], series[0].Values);
        Assert.Equal([5.0], series[1].Values);
        Assert.All(series, one => Assert.Equal(next, plan.Time.Format(one.Future().First().Time)));
    }

    [Theory]
    [InlineData(0, 1, 1000)]
    [InlineData(0, 3, 1000)]
    [InlineData(400, 1, 1000)]
    [InlineData(9000, 1, 1000)]
    [InlineData(400, 30, 400)]
    public void A_forecast_follows_a_change_only_if_it_lasts(double value, int steps, double expected)
    {
        double[] values = [.. Noise(100), .. Enumerable.Repeat(value, steps)];

        var series = new AdjustedSeries(Daily, values, []);

        Assert.Equal(expected, series.Forecast(new(values.Length - 1, 1, 0)), 50.0);
    }

    [Fact]
    public void Zeros_that_are_usual_are_not_outliers()
    {
        var random = new Random(1);

        Assert.Empty(new AdjustedSeries(Daily, [.. Noise(100).Select(static (y, day) => day % 7 == 6 ? 0 : y)], []).OutlierSteps);
        Assert.Empty(new AdjustedSeries(Daily, [0, .. Noise(100).Select(_ => (double)random.Next(3))], []).OutlierSteps);
        double[] demand = [.. Enumerable.Range(0, 100).Select(static day => day > 20 && day % 5 == 0 ? 0.0 : day % 2 == 0 ? 5 : 35)];
        Assert.Equal([25, 30], new AdjustedSeries(Daily, demand, []).OutlierSteps);
    }

    [Fact]
    public void Later_values_change_no_effect_outlier_or_classical_forecast()
    {
        ForecastPlan plan = Daily with { Effects = [new(0, 0, Usual: 0)] };
        double[] events = [.. Enumerable.Range(0, 122).Select(static day => day % 23 == 22 ? 1.0 : 0)];
        double[] values = [.. Noise(120).Select((y, day) => day == 70 ? 0 : day % 17 == 3 ? double.NaN : y + (500 * events[day]))];
        ForecastCase[] cases = [.. from day in Enumerable.Range(0, 120) where day % 17 != 3 select new ForecastCase(day, 2, Ahead: 1)];

        var whole = new AdjustedSeries(plan, values, [events]);

        Assert.Equal([70], whole.OutlierSteps);
        Assert.Equal(1500, whole.Forecast(new(112, 2, Ahead: 1)), 50.0);
        Assert.All(cases.Zip(whole.Classical(cases)), pair =>
        {
            var past = new AdjustedSeries(plan, values[..(pair.First.Origin + 1)], [events[..(pair.First.Origin + 3)]]);
            Assert.Equal((whole.Forecast(pair.First), pair.Second), (past.Forecast(pair.First), past.Classical([pair.First])[0]));
        });
    }

    [Theory]
    [InlineData(1, 0.8)]
    [InlineData(20, 0.8)]
    [InlineData(20, 3.5)]
    public void Wrong_widths_are_corrected_from_earlier_values_alone(int horizon, double width)
    {
        ForecastPlan plan = Daily with { Horizon = horizon, TracksCoverage = true, Smoothing = new(1, 0.02, 0, 0, 0, 0) };
        var calibration = new ForecastCalibration(0, [.. Enumerable.Repeat(width, horizon)], new(0, 1), new(0, 1));
        var forecaster = new Forecaster(plan, calibration, static (_, rows) => new float[rows]);
        (string, string, double)[] days =
            [.. Noise(600).Select(static (y, day) => ("", $"{new DateOnly(2020, 1, 1).AddDays(day):O}", day % 50 == 9 ? double.NaN : y))];
        ForecastCase[] cases = [.. Enumerable.Range(200, 400).Select(static origin => new ForecastCase(origin, 1, 0))];

        ForecastValue[] values = forecaster.Predict(new(plan, SeriesUntil(600)), cases);

        // 80 % of the noise is within a range of 33.
        Assert.Equal(33, values.Average(static value => value.Upper - value.Lower), 3.0);
        Assert.Equal(forecaster.PredictFuture(SeriesUntil(201))[0].Value, values[0]);

        TimeSeries SeriesUntil(int end) => TimeSeries.Of(plan, HistoryOf(plan.Time, days[..end]), null)[0];
    }

    [Fact]
    public void Theta_continues_half_of_a_slope_and_the_trended_smoothing_all_of_it()
    {
        static double Truth(int step) => (2 * step) + (step % 4 == 1 ? 30 : -10);
        var classical = new ClassicalForecast([.. Enumerable.Range(0, 24).Select(Truth)], season: 4);

        (double theta, double trend) = classical.Forecast(origin: 23, step: 6);

        Assert.Equal(Truth(29) - 6, theta, 0.05);
        Assert.Equal(Truth(29), trend, 0.05);
    }

    private static double[] Noise(int steps)
    {
        var random = new Random(1);
        return [.. Enumerable.Range(0, steps).Select(_ => 980.0 + random.Next(41))];
    }

    private static History HistoryOf(TimeColumn time, (string Series, string Time, double Target)[] rows) => new(
        [.. rows.Select(static row => row.Series)], [.. rows.Select(row => time.Parse(row.Time)!.Value)],
        [.. rows.Select(static row => row.Target)], [], static row => $"row {row}");
}
