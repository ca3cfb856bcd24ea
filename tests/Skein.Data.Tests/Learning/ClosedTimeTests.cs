using Skein.Data.Storage;
using Skein.Data.Tables.Series;
using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Data.Tests;

public sealed class ClosedTimeTests
{
    // A Monday.
    private static readonly DateTime First = new(2024, 1, 1);

    [Theory]
    [InlineData("123456", 24, 0, 24, "6 313", "on Sundays")]
    [InlineData("01234", 24, 0, 24, "5 261", "on Fridays and Saturdays")]
    [InlineData("1234", 24, 0, 24, "4 209", "on Fridays, Saturdays and Sundays")]
    [InlineData("135", 24, 0, 24, "3 157", "on Tuesdays, Thursdays, Saturdays and Sundays")]
    [InlineData("06", 24, 0, 24, "2 104", "on Mondays, Tuesdays, Wednesdays, Thursdays and Fridays")]
    [InlineData("0123456", 1, 6, 22, "16 112", "outside 06:00 to 22:00")]
    [InlineData("12345", 1, 9, 17, "8 40", "on Saturdays and Sundays, and outside 09:00 to 17:00")]
    [InlineData("12345", 0.25, 9.5, 16, "26 130", "on Saturdays and Sundays, and outside 09:30 to 16:00")]
    public void Forecasts_continue_at_the_open_times(string days, double hours, double from, double until, string cycles, string closed)
    {
        DateTime[] open = [.. ListTimes(14, hours).Where(time =>
            days.Contains($"{(int)time.DayOfWeek}", StringComparison.Ordinal)
            && time.TimeOfDay.TotalHours >= from && time.TimeOfDay.TotalHours < until)];
        int known = open.Length * 10 / 14;
        // A holiday is a gap.
        DateTime[] history = [.. open[..known].Where(time => time.Date != open[known / 2].Date)];
        ForecastPlan plan = InferPlan(open.Length - known, history);
        List<Notice> notices = [];

        TimeSeries series = TimeSeries.Of(plan, ToHistory(history), notices.Add)[0];

        Assert.Equal(open[known..], CreateForecaster(plan).PredictFuture(series).Select(static one => one.Time.Date));
        Assert.Equal(cycles, string.Join(' ', plan.Frequency.Cycles()));
        Assert.Contains($"no values of 'y' {closed}, so", notices[0].Text, StringComparison.Ordinal);
        Assert.Equal(plan.Frequency.Opening!.Week, ForecastPlan.Of(new System.Text.Json.Nodes.JsonObject { [plan.Field] = plan.ToJson() })
            .Frequency.Opening!.Week);
    }

    [Theory]
    [InlineData(24, 5, 0.2)]
    [InlineData(24, 10, 0.45)]
    [InlineData(1, 3, 0.1)]
    [InlineData(1, 5, 0.4)]
    [Trait("Tier", "Full")]
    public void Random_gaps_are_no_calendar(double hours, int weeks, double gapShare)
    {
        for (int seed = 0; seed < 100; seed++)
        {
            var random = new Random(seed);
            DateTime[] history = [.. ListTimes(weeks, hours).Where(_ => random.NextDouble() >= gapShare)];
            var frequency = new Frequency(hours * SeriesTime.Hour, StepUnit.Second);
            ForecastPlan plan = CreatePlan(frequency, horizon: 1);

            Assert.Null(OpeningInference.Run(frequency, [[.. history.Select(SeriesTime.Of)]], ReadingGroup.Alone).Opening);
            Assert.Null(ClosedTimes.FindOwn(TimeSeries.Of(plan, ToHistory(history), null)[0], frequency));
        }
    }

    [Fact]
    public void A_series_skips_its_own_closed_days_and_their_rare_exceptions()
    {
        DateTime[] daily = [.. ListTimes(20, 24)];
        DateTime[] shop = [.. daily.Where(static (time, at) => time.DayOfWeek != DayOfWeek.Monday || at == 70)];
        ForecastPlan plan = InferPlan(7, daily, shop);
        Forecaster forecaster = CreateForecaster(plan);

        TimeSeries[] series = TimeSeries.Of(plan, ToHistory(daily, shop), null);

        Assert.Equal(7, forecaster.PredictFuture(series[0]).Length);
        Assert.Equal([2, 3, 4, 5, 6, 0], forecaster.PredictFuture(series[1]).Select(static one => (int)one.Time.Date.DayOfWeek));
        Assert.Contains("on Mondays in '1'", Assert.Single(forecaster.Notices(series)).Text, StringComparison.Ordinal);
    }

    [Fact]
    public void New_rows_at_closed_times_are_left_out_with_a_note()
    {
        DateTime[] daily = [.. ListTimes(8, 24)];
        ForecastPlan plan = InferPlan(1, [.. daily.Where(static time => time.DayOfWeek != DayOfWeek.Sunday)]);
        List<Notice> notices = [];

        TimeSeries series = TimeSeries.Of(plan, ToHistory(daily), notices.Add)[0];

        Assert.Equal(48, series.Values.Length);
        Assert.StartsWith("left out 8 rows on Sundays", notices[^1].Text, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData(3, new int[0], 1)]
    [InlineData(20, new[] { 7 }, 1)]
    [InlineData(52, new[] { 20, 21, 22, 23 }, 1)]
    [InlineData(52, new[] { 48, 49, 50 }, 0)]
    public void Sunday_is_closed_unless_the_shop_has_begun_to_open(int weeks, int[] openWeeks, int nextDay)
    {
        DateTime[] shop = [.. ListTimes(weeks, 24).Where((time, at) => time.DayOfWeek != DayOfWeek.Sunday || openWeeks.Contains(at / 7))];
        ForecastPlan plan = InferPlan(1, shop);

        TimeSeries series = TimeSeries.Of(plan, ToHistory(shop), null)[0];

        Assert.Equal(nextDay, (int)Assert.Single(CreateForecaster(plan).PredictFuture(series)).Time.Date.DayOfWeek);
    }

    [Fact]
    public void Only_the_rarest_hours_are_closed_if_all_rare_ones_have_too_many_rows()
    {
        DateTime[] shop =
        [
            .. ListTimes(24, 1).Where(static time => time.Hour switch
            {
                >= 9 and < 17 => true,
                8 or 17 or 18 => time.DayOfYear % 8 == 0,
                _ => time is { Hour: 23, DayOfYear: 30 },
            }),
        ];

        Assert.Equal("outside 08:00 to 19:00", InferPlan(1, shop).Frequency.Opening!.DescribeClosed());
    }

    [Theory]
    [InlineData(3)]
    [InlineData(20)]
    public void A_stray_time_between_the_steps_is_no_calendar(int weeks)
    {
        DateTime[] days = [.. ListTimes(weeks, 24).Append(First.AddHours(60)).Order()];

        var error = Assert.Throws<InvalidDataException>(() => TimeSeries.Of(InferPlan(1, days), ToHistory(days), null));

        Assert.Contains("is not a whole number of steps of 1 day", error.Message, StringComparison.Ordinal);
    }

    private static IEnumerable<DateTime> ListTimes(int weeks, double hours) =>
        Enumerable.Range(0, (int)(weeks * 7 * 24 / hours)).Select(step => First.AddHours(step * hours));

    private static ForecastPlan InferPlan(int horizon, params DateTime[][] series)
    {
        SeriesTime[][] times = Array.ConvertAll(series, static own => Array.ConvertAll(own, SeriesTime.Of));
        Frequency frequency = FrequencyInference.Run(times, areDates: true, ReadingGroup.Alone)!;
        return CreatePlan(OpeningInference.Run(frequency, times, ReadingGroup.Alone), horizon);
    }

    private static ForecastPlan CreatePlan(Frequency frequency, int horizon) =>
        new("y", "shop", new("t", TimeNotation.Date), frequency, horizon, [])
        {
            Smoothing = new(1, 1, 0, 0, 0, 0),
            Cycles = [],
            Calendar = [],
            SkipsClosedTimes = true,
        };

    private static Forecaster CreateForecaster(ForecastPlan plan) =>
        new(plan, new(0, [.. Enumerable.Repeat(1.0, plan.Horizon)], new(0, 1), new(0, 1)), static (_, rows) => new float[rows]);

    private static History ToHistory(params DateTime[][] series) => new(
        [.. series.SelectMany(static (times, at) => times.Select(_ => $"{at}"))],
        [.. series.SelectMany(static times => times).Select(SeriesTime.Of)],
        [.. series.SelectMany(static times => times).Select(static _ => 1.0)], [], static row => $"row {row}");
}
