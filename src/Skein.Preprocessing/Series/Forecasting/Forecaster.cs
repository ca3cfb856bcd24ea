using System.Text.Json.Nodes;
using Skein.Core.Notices;
using Skein.Preprocessing.Csv;

namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>A forecast with its 80 % interval, in the unit of the target.</summary>
internal readonly record struct ForecastValue(double Prediction, double Lower, double Upper);

/// <summary>Forecasts with a plan and its trees, wherever those run. Thread-safe if they are.</summary>
/// <param name="plan">The plan.</param>
/// <param name="calibration">The weight of the trees, and the intervals.</param>
/// <param name="trees">Maps features [n, width] and the number n to n corrections.</param>
internal sealed class Forecaster(ForecastPlan plan, ForecastCalibration calibration, Func<float[], int, float[]> trees)
{
    /// <summary>The names of an exported file's input and output.</summary>
    public const string Input = "features", Output = "correction";

    private const int BatchRows = 4096;

    public ForecastPlan Plan => plan;

    public ForecastCalibration Calibration => calibration;

    /// <summary>The number of features.</summary>
    public int Width { get; } = ForecastFeatures.Describe(plan).Count();

    /// <summary>Reads a model from the <c>preprocessing</c> and the <c>architecture.options</c> of its <c>model.json</c>.</summary>
    /// <exception cref="InvalidDataException">One of them is damaged.</exception>
    public static Forecaster Of(JsonNode? preprocessing, JsonNode? options, Func<float[], int, float[]> trees)
    {
        var plan = ForecastPlan.Of(preprocessing);
        return new(plan, ForecastCalibration.Of(options, plan.Horizon), trees);
    }

    /// <summary>Returns the trees' correction of each forecast; 0 for one from less than the warm-up.</summary>
    public float[] Correct(ForecastFeatures series, ReadOnlySpan<ForecastCase> cases)
    {
        var corrections = new float[cases.Length];
        for (int first = 0; first < cases.Length; first += BatchRows)
        {
            int count = Math.Min(BatchRows, cases.Length - first);
            var features = new float[count * Width];
            for (int row = 0; row < count; row++) series.Write(cases[first + row], features.AsSpan(row * Width, Width));
            float[] outputs = trees(features, count);
            for (int row = 0; row < count; row++) corrections[first + row] = cases[first + row].Origin + 1 < plan.WarmUp ? 0 : outputs[row];
        }

        return corrections;
    }

    /// <summary>Returns some forecasts of a series, in the order of their origins, after its <see cref="LevelShifts"/>.</summary>
    public ForecastValue[] PredictSeries(TimeSeries series, ForecastCase[] cases)
    {
        List<ShiftedHistory> histories = LevelShifts.Find(plan, series);
        ForecastValue[] values =
        [
            .. cases.GroupBy(one => histories.FindLastIndex(history => history.FirstOrigin <= one.Origin))
                .SelectMany(own => Predict(new ForecastFeatures(plan, series.With(histories[own.Key].Values)), own.ToArray())),
        ];
        if (calibration.NaiveSeason is not { } season) return values;
        return [.. cases.Zip(values, MoveToNaive)];

        ForecastValue MoveToNaive(ForecastCase forecast, ForecastValue value)
        {
            double naive = SmoothedSeries.SeasonalNaive(series.Values, forecast.Origin, forecast.Step, season);
            double margin = Math.Max(value.Upper - value.Prediction, value.Prediction - value.Lower);
            double min = plan.IsNeverNegative && naive >= 0 ? 0 : double.NegativeInfinity;
            return new(naive, Math.Max(min, naive - margin), naive + margin);
        }
    }

    public ForecastValue[] Predict(ForecastFeatures series, ReadOnlySpan<ForecastCase> cases)
    {
        float[] corrections = Correct(series, cases);
        ClassicalShift[] classical = series.Adjusted.Classical(cases);
        double[] logFactors = CoverageTracking.Run(plan, calibration, series);
        var values = new ForecastValue[cases.Length];
        // New data may be negative although the training data was not.
        int firstNegative = Array.FindIndex(series.Series.Values, static value => value < 0);
        for (int row = 0; row < values.Length; row++)
        {
            (int origin, int step, _) = cases[row];
            double scale = series.Smoothed.Scales[origin];
            (bool any, bool all) = series.IsInformed(cases[row]);
            double shift = calibration.BlendOf(any).Shift(corrections[row], classical[row]);
            double center = series.Adjusted.Forecast(cases[row]) + (scale * shift);
            double factor = calibration.BlendOf(all).Width * Math.Exp(logFactors[origin]);
            double width = series.Adjusted.SpreadAt(origin) * calibration.WidthAt(step, all) * factor * classical[row].Narrowing;
            double min = plan.IsNeverNegative && (firstNegative < 0 || origin < firstNegative) ? 0 : double.NegativeInfinity;
            values[row] = new(Restore(center, min), Restore(center - width, min), Restore(center + width, min));
        }

        return values;

        double Restore(double value, double min) => Math.Max(min, plan.Smoothing.Restore(value));
    }

    /// <summary>Forecasts the horizon after a series' last known target, with all columns that its later rows have.</summary>
    public (SeriesTime Time, ForecastValue Value)[] PredictFuture(TimeSeries series)
    {
        (SeriesTime Time, int Step)[] future = ListOpenFuture(series);
        ForecastCase[] cases = Array.ConvertAll(future, one => new ForecastCase(series.Values.Length - 1, one.Step, ulong.MaxValue));
        return [.. future.Zip(PredictSeries(series, cases), static (one, value) => (one.Time, value))];
    }

    /// <summary>Returns the times of a series' horizon at which it is open, with their steps.</summary>
    public (SeriesTime Time, int Step)[] ListOpenFuture(TimeSeries series)
    {
        OpeningHours? own = FindOwnOpening(series);
        return [.. series.Future().Where(one => own?.IsOpen(one.Time) != false)];
    }

    /// <summary>Says what the forecasts of some series lack, and which of their later values are not read.</summary>
    /// <param name="all">The series.</param>
    /// <param name="total">Adds up a count over the ranks that divide the series; null if these are all.</param>
    /// <param name="gather">Returns every rank's text; likewise null.</param>
    public IEnumerable<Notice> Notices(TimeSeries[] all, Func<long, long>? total = null, Func<string, string[]>? gather = null)
    {
        total ??= static count => count;
        if (total(all.Count(series => series.Values.Length < plan.WarmUp)) is > 0 and var few)
        {
            yield return new(NoticeCode.ShortHistory,
                $"{few:N0} series have fewer than {plan.WarmUp} steps of history, so their forecasts and intervals are rough");
        }

        if (Count(all.Select(DescribeOwnClosing)) is ( > 0 and var closing, var closed))
        {
            yield return new(NoticeCode.ClosedTimes,
                $"{closing:N0} series {Plural.Choose(closing, "has", "have")} few or no values at some times, such as {closed}; "
                + "their forecasts skip those times, and so have fewer rows than the horizon");
        }

        (string? Outlier, string? Shift)[] ends = Array.ConvertAll(all, DescribeEnd);
        if (Count(ends.Select(static end => end.Outlier)) is ( > 0 and var unusual, var outlier))
        {
            int longestRun = Math.Min(Outliers.LongestRun, LevelShifts.CountLastingSteps(plan) - 1 ?? int.MaxValue);
            yield return new(NoticeCode.OutOfRange,
                $"{unusual:N0} series end with an outlier, such as {outlier}; the forecasts leave it out, and follow a change only once it "
                + $"has lasted for more than {longestRun} steps");
        }

        if (Count(ends.Select(static end => end.Shift)) is ( > 0 and var shifted, var shift))
        {
            yield return new(NoticeCode.OutOfRange,
                $"{shifted:N0} series recently changed level, such as {shift}; the forecasts assume that the new level lasts");
        }

        long openSteps = plan.Columns.Count == 0 ? 0 : total(all.Sum(series => (long)ListOpenFuture(series).Length));
        foreach ((int at, ForecastColumn column) in plan.Columns.Index())
        {
            long given = total(all.Sum(series =>
                ListOpenFuture(series).LongCount(one => !double.IsNaN(series.Columns[at][series.Values.Length - 1 + one.Step]))));
            bool varies = all.Any(series => series.Columns[at].Where(static value => !double.IsNaN(value)).Distinct().Count() > 1);
            string name = CellText.Quote(column.Name);
            if (column.Use == ColumnUse.Known && openSteps - given is > 0 and var absent)
            {
                yield return new(NoticeCode.MissingValues,
                    $"{Plural.Count(absent, "forecast lacks", "forecasts lack")} a usable value of {name}, "
                    + $"which the model knows in advance, and will be less exact: add rows with their times and an empty '{plan.Target}'");
            }
            else if (column.Use == ColumnUse.Past && given > 0 && total(varies ? 1 : 0) > 0)
            {
                yield return new(NoticeCode.UnusedColumn,
                    $"the model reads only past values of {name}: to use its later ones, train with --known-columns");
            }
        }

        // Counts the findings of all ranks, and returns the first.
        (long Count, string First) Count(IEnumerable<string?> findings)
        {
            string[] own = [.. findings.OfType<string>()];
            long count = total(own.Length);
            return (count, count == 0 ? "" : (gather?.Invoke(own.FirstOrDefault("")) ?? own).First(static text => text is not ""));
        }
    }

    private OpeningHours? FindOwnOpening(TimeSeries series) => plan.SkipsClosedTimes ? ClosedTimes.FindOwn(series, plan.Frequency) : null;

    private string? DescribeOwnClosing(TimeSeries series) =>
        FindOwnOpening(series) is { } own && series.Future().Any(one => !own.IsOpen(one.Time))
            ? own.DescribeClosed() + DescribeName(series)
            : null;

    private (string? Outlier, string? Shift) DescribeEnd(TimeSeries series)
    {
        ShiftedHistory latest = LevelShifts.Find(plan, series)[^1];
        int last = series.Values.Length - 1;
        bool endsWithOutlier = new AdjustedSeries(plan, latest.Values, series.Columns).OutlierSteps.Contains(last);
        string? outlier = endsWithOutlier ? DescribeValue(series.Values[last], last) : null;
        string? change = LevelShifts.FindRecent(plan, series, latest) is { } shift
            ? FormattableString.Invariant($"from {shift.Before:G6} to {DescribeValue(shift.After, shift.Start)}")
            : null;
        return (outlier, change);

        string DescribeValue(double value, int step) =>
            FormattableString.Invariant($"{value:G6} at {plan.Time.Format(series.Times[step])}{DescribeName(series)}");
    }

    private string DescribeName(TimeSeries series) => plan.Group is null ? "" : $" in {CellText.Quote(series.Name)}";
}
