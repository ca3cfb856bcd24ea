using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Data.Tests;

public sealed class LevelShiftTests
{
    private static readonly ForecastPlan Monthly = new("y", null, new("t", TimeNotation.Date), new(1, StepUnit.Month), 3, [])
    {
        Smoothing = new(1, 0.02, 0, 0, 0, 0),
        Cycles = [],
        Calendar = [],
        ClassicalSeason = 12,
        TracksCoverage = true,
        FollowsLevelShifts = true,
    };

    private static readonly ForecastPlan Daily = Monthly with
    {
        Frequency = new(SeriesTime.Day, StepUnit.Second),
        Smoothing = new(7, 0.02, 0, 0.1, 0, 0),
        ClassicalSeason = 7,
    };

    [Theory]
    [InlineData(0.5, 2, 0, 1000)]
    [InlineData(0.5, 3, 0, 500)]
    [InlineData(0.5, 8, 0, 500)]
    [InlineData(0.8, 3, 0, 800)]
    [InlineData(1.5, 3, 0, 1500)]
    [InlineData(0, 3, 0, 0)]
    [InlineData(0.5, 3, 1, 1000)]
    public void A_forecast_follows_a_level_that_has_lasted_for_three_months(double factor, int months, int monthsBack, double expected)
    {
        double[] values = Draw(48 + months + monthsBack, at => at >= 48 && at < 48 + months ? 1000 * factor : 1000);

        ForecastValue next = CreateForecaster(Monthly).PredictFuture(ToSeries(Monthly, values))[0].Value;

        Assert.Equal(expected, next.Prediction, 30.0);
        Assert.InRange(expected, next.Lower - 1e-6, next.Upper + 1e-6);
    }

    [Fact]
    public void The_season_shrinks_with_the_level()
    {
        static double Truth(int day) => (day >= 140 ? 0.5 : 1) * (day % 7 == 6 ? 0 : 800 + (100 * (day % 7)));
        TimeSeries series = ToSeries(Daily, Draw(158, Truth));
        Forecaster forecaster = CreateForecaster(Daily);

        Assert.All(forecaster.PredictFuture(series), static (one, step) => Assert.Equal(Truth(158 + step), one.Value.Prediction, 30.0));
        Assert.Contains("changed level", Assert.Single(forecaster.Notices([series])).Text, StringComparison.Ordinal);
    }

    [Fact]
    public void Noise_and_a_week_of_holidays_are_no_shift()
    {
        Assert.Single(LevelShifts.Find(Monthly, ToSeries(Monthly, Draw(2000, static _ => 1000))));
        Assert.Single(LevelShifts.Find(Daily, ToSeries(Daily, Draw(200, static day => day is >= 150 and < 157 ? 500 : 1000))));
    }

    [Fact]
    public void Later_values_change_no_forecast()
    {
        double[] values = Draw(70, static month => month switch { < 40 => 1000, < 45 => 500, < 55 => 1000, _ => 1600 });
        ForecastCase[] cases = [.. Enumerable.Range(35, 35).Select(static origin => new ForecastCase(origin, 1, 0))];
        Forecaster forecaster = CreateForecaster(Monthly);

        ForecastValue[] backtest = forecaster.PredictSeries(ToSeries(Monthly, values), cases);

        Assert.Equal(cases.Select(one => forecaster.PredictFuture(ToSeries(Monthly, values[..(one.Origin + 1)]))[0].Value), backtest);
    }

    [Fact]
    public void A_plan_of_earlier_rules_keeps_the_old_level()
    {
        ForecastPlan plan = Monthly with { FollowsLevelShifts = false };
        TimeSeries series = ToSeries(plan, Draw(51, static month => month < 48 ? 1000 : 500));

        Assert.Equal(1000, CreateForecaster(plan).PredictFuture(series)[0].Value.Prediction, 30.0);
    }

    private static double[] Draw(int steps, Func<int, double> truth)
    {
        var random = new Random(1);
        return [.. Enumerable.Range(0, steps).Select(step => truth(step) * (0.97 + (0.06 * random.NextDouble())))];
    }

    private static Forecaster CreateForecaster(ForecastPlan plan)
    {
        var blend = new ForecastBlend(0, 1, Theta: 0.4, Trend: 0.3);
        return new(plan, new(0, [1.6, 1.6, 1.6], blend, blend), static (_, rows) => new float[rows]);
    }

    private static TimeSeries ToSeries(ForecastPlan plan, double[] values)
    {
        int steps = values.Length + plan.Horizon;
        SeriesTime[] times = [.. Enumerable.Range(0, steps).Select(step => plan.Frequency.Add(new(0), step, new(1)))];
        return new("", plan.Frequency, values, times, []);
    }
}
