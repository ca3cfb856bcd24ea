using Skein.Data.Storage;
using Skein.Data.Tables.Series;
using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Data.Tests;

public sealed class SeriesTests
{
    private static readonly TimeColumn Dates = new("t", TimeNotation.Date);

    public static TheoryData<int> Seeds => [.. Enumerable.Range(0, 40)];

    [Theory]
    [MemberData(nameof(Seeds))]
    public void Changing_later_rows_changes_no_feature_of_an_earlier_forecast(int seed)
    {
        var random = new Random(seed);
        int season = random.Next(1, 9), length = random.Next(6, 70), origin = random.Next(length - 2);
        ForecastPlan plan = Plan(Dates, new(SeriesTime.Day, StepUnit.Second), horizon: 5) with
        {
            Columns =
                [new("load", ColumnUse.Past, null), new("price", ColumnUse.Optional, null), new("event", ColumnUse.Optional, ["a", "b"])],
            Smoothing =
                new(season, random.NextDouble(), random.NextDouble() / 4, random.NextDouble(), random.Next(3) / 2.0, random.Next(2)),
            Cycles = [season, 7],
            Calendar = Enum.GetValues<CalendarField>(),
        };
        double[][] rows = [.. Enumerable.Range(0, length).Where(day => day == origin || random.Next(6) > 0).Select(Row)];
        double[][] past = [.. rows.Where(row => row[0] <= origin)];
        past[^1][1] = 5;

        float[] expected = FeaturesOf(rows);

        Assert.Contains(expected, float.IsNormal);
        Assert.Equal(expected, FeaturesOf(past));
        Assert.Equal(expected, FeaturesOf([.. past, .. Enumerable.Range(origin + 1, 30).Select(Row)]));

        double[] Row(int day) => [day, Value(), Value(), Value(), random.Next(1, 3)];

        double Value() => random.Next(8) == 0 ? double.NaN : 100 * random.NextDouble();

        float[] FeaturesOf(double[][] all)
        {
            all = [.. all];
            random.Shuffle(all);
            var history = new History(
                [.. all.Select(static _ => "")], [.. all.Select(static row => new SeriesTime(row[0] * SeriesTime.Day))],
                [.. all.Select(static row => row[1])], [.. Enumerable.Range(2, 3).Select(at => all.Select(row => row[at]).ToArray())],
                static row => $"{row}");
            TimeSeries series = Assert.Single(TimeSeries.Of(plan, history, null));
            int at = Array.FindIndex(series.Times, time => time.Clock == origin * SeriesTime.Day);
            int width = ForecastFeatures.Describe(plan).Count();
            var features = new float[plan.Horizon * width];
            Array.Fill(features, float.MaxValue);
            for (int step = 1; step <= plan.Horizon; step++)
            {
                new ForecastFeatures(plan, series).Write(new(at, step, Ahead: 0), features.AsSpan((step - 1) * width, width));
            }

            Assert.DoesNotContain(float.MaxValue, features);
            return features;
        }
    }

    [Theory]
    [MemberData(nameof(Seeds))]
    public void A_window_has_the_statistics_of_its_own_earlier_rows_only(int seed)
    {
        var random = new Random(seed);
        int size = random.Next(1, 7), now = random.Next(20);
        (string Series, double Time, double Value)[] rows =
            [.. from series in "abc" from time in Enumerable.Range(0, 20) select ($"{series}", (double)time, 1e6 + random.Next(100))];
        random.Shuffle(rows);

        double[][] features = Read(rows), changed = Read([.. rows.Select(row => row.Time > now ? row with { Value = -7 } : row)]);

        foreach ((int at, (string series, double time, _)) in rows.Index())
        {
            double[] y = [.. from row in rows
                             where row.Series == series && row.Time <= time && row.Time > time - size
                             orderby row.Time
                             select row.Value];
            (double mean, double middle) = (y.Average(), (y.Length - 1) / 2.0);
            double slope = y.Select((value, x) => (value - mean) * (x - middle)).Sum()
                / Math.Max(1e-9, y.Select((_, x) => Math.Pow(x - middle, 2)).Sum());
            double[] expected = [mean, Math.Sqrt(y.Average(value => Math.Pow(value - mean, 2))), slope, mean + (slope * middle)];
            Assert.Equal(expected, features[at], static (a, b) => Math.Abs(a - b) < 1e-6);
            if (time <= now) Assert.Equal(features[at], changed[at]);
        }

        double[][] Read((string Series, double Time, double Value)[] all)
        {
            var window = new SeriesWindow(size, ["x"], SeriesWindow.Usual, "id", new("t"));
            Table table = Table.FromColumns(
                Column.FromTexts("id", [.. all.Select(static row => row.Series)]),
                Column.FromNumbers("t", [.. all.Select(static row => row.Time)]),
                Column.FromNumbers("x", [.. all.Select(static row => row.Value)])).With(window);
            TableBatch batch =
                table.Read([.. window.AddedColumns().Select(static name => new ColumnSpec(name, ColumnKind.Number))]).Single();
            return [.. Enumerable.Range(0, all.Length).Select(row => batch.Columns.Select(column => column.Numbers[row]).ToArray())];
        }
    }

    [Theory]
    [InlineData("2023-11-30 2023-12-31 2024-01-31", "1 month", "2024-02-29 2024-03-31 2024-04-30")]
    [InlineData("2022-11-30 2022-12-30 2023-01-30 2023-02-28", "1 month", "2023-03-30 2023-04-30 2023-05-30")]
    [InlineData("2024-01-31 2024-02-29 2024-03-29 2024-04-30", "1 month", "2024-05-31 2024-06-28 2024-07-31")]
    [InlineData("2023-10-02 2023-11-01 2023-12-01 2024-01-02 2024-02-01 2024-03-01", "1 month", "2024-04-01 2024-05-01 2024-06-03")]
    [InlineData("2023-03-31 2023-06-30 2023-09-30", "3 months", "2023-12-31 2024-03-31 2024-06-30")]
    [InlineData("2019-01-01 2020-01-01 2022-01-01", "1 year", "2023-01-01 2024-01-01 2025-01-01")]
    [InlineData("2024-01-01 2024-01-29 2024-02-26", "4 weeks", "2024-03-25 2024-04-22 2024-05-20")]
    [InlineData("2024-01-02 2024-01-04 2024-01-05 2024-01-08 2024-01-10 2024-01-11", "1 business day", "2024-01-12 2024-01-15 2024-01-16")]
    [InlineData("2024-01-01T10:00 2024-01-01T10:15 2024-01-01T10:29:59 2024-01-01T10:45 2024-01-01T11:00", "15 minutes",
        "2024-01-01T11:15:00 2024-01-01T11:30:00 2024-01-01T11:45:00")]
    [InlineData("2024-03-30T00:00+01:00 2024-03-31T00:00+01:00 2024-04-01T00:00+02:00", "1 day",
        "2024-04-02T00:00:00+02:00 2024-04-03T00:00:00+02:00 2024-04-04T00:00:00+02:00")]
    [InlineData("2024-03-31T00:00+01:00 2024-03-31T01:00+01:00 ?2024-03-31T03:00+02:00", "1 hour",
        "2024-03-31T03:00:00+02:00 2024-03-31T04:00:00+02:00 2024-03-31T05:00:00+02:00")]
    [InlineData("2024-10-27T01:00+02:00 2024-10-27T02:00+02:00 2024-10-27T02:00+01:00", "1 hour",
        "2024-10-27T03:00:00+01:00 2024-10-27T04:00:00+01:00 2024-10-27T05:00:00+01:00")]
    [InlineData("2024-11-03T00:00 2024-11-03T01:00 2024-11-03T01:00 2024-11-03T02:00", "1 hour",
        "2024-11-03T03:00:00 2024-11-03T04:00:00 2024-11-03T05:00:00")]
    [InlineData("2023-Q2 2023-Q3", "3 months", "2023-Q4 2024-Q1 2024-Q2")]
    [InlineData("2020-W51 2020-W52", "1 week", "2020-W53 2021-W01 2021-W02")]
    [InlineData("2023/10 2023/11", "1 month", "2023/12 2024/01 2024/02")]
    public void Times_continue_on_their_calendar(string history, string step, string future)
    {
        string[] cells = history.Split(' ');
        TimeColumn time = TimeColumn.OfPeriod("t", cells[0]) ?? Dates;
        SeriesTime[] times = [.. cells.Select(cell => time.Parse(cell.TrimStart('?'))!.Value)];
        Frequency frequency = FrequencyInference.Run([times], areDates: true, ReadingGroup.Alone)!;

        TimeSeries[] series =
            TimeSeries.Of(Plan(time, frequency, 3), HistoryOf(times, [.. cells.Select(static c => c[0] == '?' ? double.NaN : 1)]), null);

        Assert.Equal(step, $"{frequency}");
        Assert.Equal(future.Split(' '), series[0].Future().Select(one => time.Format(one.Time)));
    }

    [Fact]
    public void The_repeated_hour_of_autumn_has_the_mean_of_both_rows()
    {
        SeriesTime[] times = [.. "0112".Select(static hour => Dates.Parse($"2024-11-03T0{hour}:00")!.Value)];
        Frequency frequency = FrequencyInference.Run([times], areDates: true, ReadingGroup.Alone)!;

        TimeSeries[] series = TimeSeries.Of(Plan(Dates, frequency, 1), HistoryOf(times, [1, 2, 6, 3]), null);

        Assert.Equal([1, 4, 3], series[0].Values);
    }

    [Theory]
    [InlineData("2024-01-01 2024-01-02 2024-01-03 2024-01-02", "row 3: 't' has the duplicate time 2024-01-02, as in row 1")]
    [InlineData("2024-01-01 2024-01-02 2024-01-03 2024-01-03T12:00", "row 3: the time 2024-01-03T12:00:00 in 't' is not a whole number")]
    [InlineData("0001-01-01 2024-01-02 2024-01-03 2024-01-04", "row 1: the time 2024-01-02 in 't' follows a gap")]
    public void Times_that_form_no_series_are_refused_by_row(string history, string message)
    {
        SeriesTime[] times = [.. history.Split(' ').Select(static cell => Dates.Parse(cell)!.Value)];
        ForecastPlan plan = Plan(Dates, new(SeriesTime.Day, StepUnit.Second), 1);

        var error = Assert.Throws<InvalidDataException>(() => TimeSeries.Of(plan, HistoryOf(times, [1, 2, 3, 4]), null));

        Assert.StartsWith(message, error.Message, StringComparison.Ordinal);
    }

    private static ForecastPlan Plan(TimeColumn time, Frequency frequency, int horizon) =>
        new("y", null, time, frequency, horizon, []) { Smoothing = new(1, 1, 0, 0, 0, 0), Cycles = [], Calendar = [] };

    private static History HistoryOf(SeriesTime[] times, double[] targets) =>
        new([.. times.Select(static _ => "")], times, targets, [], static row => $"row {row}");
}
