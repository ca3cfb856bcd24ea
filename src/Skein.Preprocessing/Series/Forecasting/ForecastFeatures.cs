namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>One forecast of a series.</summary>
/// <param name="Origin">The last step that it knows.</param>
/// <param name="Step">How many steps later it is for, from 1.</param>
/// <param name="Ahead">Bit i is set if it may read column i at its own time.</param>
internal readonly record struct ForecastCase(int Origin, int Step, ulong Ahead)
{
    public bool Reads(int column) => ((Ahead >> column) & 1) != 0;
}

/// <summary>
/// Computes the trees' features for one series. Training, prediction and edge devices all use this one definition. A feature depends on no
/// target after the origin, and on no other column after it unless <see cref="ForecastCase.Ahead"/> allows that. Values of the target are
/// relative to the smoothed forecast and in units of its errors, so that series of any level and size share the trees. Immutable.
/// </summary>
internal sealed class ForecastFeatures
{
    /// <summary>The most columns of a plan.</summary>
    public const int MaxColumns = 64;

    private const int Lags = 3, Recent = 8, Repeats = 4;

    private readonly ForecastPlan plan;
    private readonly int[] windows;
    private readonly double[] sums, counts;

    // For each column: its latest known value at each step, and for numbers the same smoothing as the target's.
    private readonly (double[] Latest, SmoothedSeries? Smoothed)[] columns;

    public ForecastFeatures(ForecastPlan plan, TimeSeries series)
    {
        (this.plan, Series, Adjusted, windows) = (plan, series, new(plan, series.Values, series.Columns), WindowsOf(plan));
        int length = series.Values.Length;
        (sums, counts) = (new double[length + 1], new double[length + 1]);
        foreach ((int at, double value) in Smoothed.Values.Index())
        {
            bool isGap = double.IsNaN(value);
            (sums[at + 1], counts[at + 1]) = (sums[at] + (isGap ? 0 : value - Smoothed.Values[0]), counts[at] + (isGap ? 0 : 1));
        }

        columns = [.. series.Columns.Select((values, at) =>
        {
            double[] latest = values[..length];
            for (int step = 1; step < length; step++) latest[step] = double.IsNaN(latest[step]) ? latest[step - 1] : latest[step];
            bool isNumber = plan.Columns[at].Categories is null;
            return (latest, isNumber ? new SmoothedSeries(values.AsSpan(0, length), plan.Smoothing with { LogScale = 0 }) : null);
        })];
    }

    public TimeSeries Series { get; }

    public AdjustedSeries Adjusted { get; }

    public SmoothedSeries Smoothed => Adjusted.Smoothed;

    /// <summary>Returns the features in their order, each with its column if it is a category. Categories come first.</summary>
    public static IEnumerable<(string Name, ForecastColumn? Category)> Describe(ForecastPlan plan)
    {
        string[] numbers =
        [
            "step", "smoothed", "trend", "season", "last_error", "recent_error", "recent_std", "recent_min", "recent_max",
            .. Enumerable.Range(1, Lags).Select(static lag => $"lag_{lag}"), .. WindowsOf(plan).Select(static steps => $"mean_{steps}"),
            .. plan.Cycles.SelectMany(static steps => (string[])[$"season_{steps}_lag", $"season_{steps}_mean", $"season_{steps}_change"]),
            .. plan.Calendar.Select(static field => System.Text.Json.JsonNamingPolicy.SnakeCaseLower.ConvertName($"{field}")),
            .. plan.Columns.Where(static column => column.Categories is null)
                .SelectMany(static column => NamesOf(column).SelectMany(static name => (string[])[name, $"{name}_surprise"])),
        ];
        return plan.Columns.Where(static column => column.Categories is not null)
            .SelectMany(NamesOf, static (column, name) => (name, (ForecastColumn?)column))
            .Concat(numbers.Select(static name => (name, (ForecastColumn?)null)));

        static string[] NamesOf(ForecastColumn column) =>
            column.Use == ColumnUse.Past ? [$"{column.Name}_latest"] : [$"{column.Name}_latest", $"{column.Name}_ahead"];
    }

    /// <summary>Returns whether a forecast has any, and whether it has all, of the columns that it can read in advance.</summary>
    public (bool Any, bool All) IsInformed(ForecastCase forecast)
    {
        (bool any, bool lacks) = (false, false);
        for (int column = 0; column < columns.Length; column++)
        {
            if (plan.Columns[column].Use == ColumnUse.Past) continue;
            if (double.IsNaN(Ahead(column, forecast))) lacks = true;
            else any = true;
        }

        return (any, any && !lacks);
    }

    /// <summary>Writes the features of <see cref="Describe"/>. A missing number is NaN, and a missing category 0.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Write(ForecastCase forecast, Span<float> features)
    {
        (int origin, int step, _) = forecast;
        var row = new Row(features, Smoothed.Forecast(origin, step), Smoothed.Scales[origin]);
        for (int column = 0; column < columns.Length; column++)
        {
            if (columns[column].Smoothed is not null) continue;
            row.AddId(columns[column].Latest[origin]);
            if (plan.Columns[column].Use != ColumnUse.Past) row.AddId(Ahead(column, forecast));
        }

        row.Add(step);
        row.AddDifference(Smoothed.Forecast(origin, step));
        row.AddDifference(Smoothed.TrendOf(origin, step));
        row.AddDifference(Smoothed.SeasonOf(origin, step));
        row.AddDifference(Smoothed.Errors[origin]);
        AddRecent(ref row, origin);
        for (int lag = 0; lag < Lags; lag++) row.AddLevel(ValueAt(origin - lag));
        foreach (int steps in windows)
        {
            int start = Math.Max(0, origin + 1 - steps);
            double mean = Smoothed.Values[0] + ((sums[origin + 1] - sums[start]) / (counts[origin + 1] - counts[start]));
            row.AddLevel(mean + Smoothed.SeasonOf(origin, step));
        }

        for (int at = 0; at < plan.Cycles.Count; at++) AddSeason(ref row, origin, step, plan.Cycles[at]);
        for (int at = 0; at < plan.Calendar.Count; at++) row.Add(CalendarOf(plan.Calendar[at], Series.Times[origin + step]));
        for (int column = 0; column < columns.Length; column++)
        {
            if (columns[column].Smoothed is not { } smoothed) continue;
            row.Add(columns[column].Latest[origin]);
            row.Add(smoothed.Errors[origin]);
            if (plan.Columns[column].Use == ColumnUse.Past) continue;
            row.Add(Ahead(column, forecast));
            // Smoothing is linear, so a column with a linear effect moves the target's error in proportion to its own.
            row.Add(Ahead(column, forecast) - smoothed.Forecast(origin, step));
        }
    }

    private static int[] WindowsOf(ForecastPlan plan) =>
        Math.Max(plan.Smoothing.Season, 4) is var steps and < 100 ? [steps, 4 * steps, 16 * steps] : [4, 16, plan.Smoothing.Season];

    private static double CalendarOf(CalendarField field, SeriesTime time) => field switch
    {
        CalendarField.TimeOfDay => time.Date.TimeOfDay.TotalHours,
        CalendarField.DayOfWeek => Frequency.WeekdayOf(time.Clock),
        CalendarField.DayOfMonth => time.Date.Day,
        // A date keeps its number in leap years.
        _ => (31 * time.Date.Month) + time.Date.Day,
    };

    private double ValueAt(int step) => step < 0 ? double.NaN : Smoothed.Values[step];

    private double Ahead(int column, ForecastCase forecast) =>
        forecast.Reads(column) ? Series.Columns[column][forecast.Origin + forecast.Step] : double.NaN;

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void AddRecent(ref Row row, int origin)
    {
        double errors = 0, count = 0, sum = 0, squares = 0, min = double.PositiveInfinity, max = double.NegativeInfinity;
        for (int at = Math.Max(1, origin + 1 - Recent); at <= origin; at++)
        {
            if (double.IsNaN(Smoothed.Values[at])) continue;
            double value = Smoothed.Values[at] - Smoothed.Values[origin];
            (errors, count, sum, squares) = (errors + Smoothed.Errors[at], count + 1, sum + value, squares + (value * value));
            (min, max) = (Math.Min(min, Smoothed.Values[at]), Math.Max(max, Smoothed.Values[at]));
        }

        row.AddDifference(errors / count);
        row.AddDifference(Math.Sqrt(Math.Max(0, squares - (sum * sum / count)) / count));
        row.AddLevel(min);
        row.AddLevel(max);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void AddSeason(ref Row row, int origin, int step, int season)
    {
        int latest = SmoothedSeries.SameSeason(origin, step, season);
        double sum = 0, count = 0;
        for (int repeat = 0; repeat < Repeats; repeat++)
        {
            if (ValueAt(latest - (repeat * season)) is var value && !double.IsNaN(value)) (sum, count) = (sum + value, count + 1);
        }

        row.AddLevel(ValueAt(latest));
        row.AddLevel(sum / count);
        row.AddLevel(ValueAt(origin) + ValueAt(latest) - ValueAt(latest - step));
    }

    private ref struct Row(Span<float> features, double smoothed, double scale)
    {
        private readonly Span<float> features = features;
        private int next;

        public void Add(double value) => features[next++] = double.IsFinite(value) ? (float)Math.Clamp(value, -1e30, 1e30) : float.NaN;

        public void AddId(double id) => Add(double.IsNaN(id) ? 0 : id);

        public void AddDifference(double difference) => Add(difference / scale);

        public void AddLevel(double value) => AddDifference(value - smoothed);
    }
}
