using System.Text.Json.Nodes;
using Skein.Data.Csv;

namespace Skein.Data.Series;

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
            double least = plan.IsNeverNegative && (firstNegative < 0 || origin < firstNegative) ? 0 : double.NegativeInfinity;
            values[row] = new(Restore(center, least), Restore(center - width, least), Restore(center + width, least));
        }

        return values;

        double Restore(double value, double least) => Math.Max(least, plan.Smoothing.Restore(value));
    }

    /// <summary>Forecasts the horizon after a series' last known target, with all columns that its later rows have.</summary>
    public (SeriesTime Time, ForecastValue Value)[] PredictFuture(TimeSeries series)
    {
        (SeriesTime Time, int Step)[] future = [.. series.Future()];
        ForecastCase[] cases = Array.ConvertAll(future, one => new ForecastCase(series.Values.Length - 1, one.Step, ulong.MaxValue));
        return [.. future.Zip(Predict(new(plan, series), cases), static (one, value) => (one.Time, value))];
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

        string[] outliers = [.. all.Select(LatestOutlier).OfType<string>()];
        if (total(outliers.Length) is > 0 and var unusual)
        {
            string first = (gather?.Invoke(outliers.FirstOrDefault("")) ?? outliers).First(static text => text is not "");
            yield return new(NoticeCode.OutOfRange,
                $"{unusual:N0} series end with an outlier, such as {first}; the forecasts leave it out, and follow a change only once it "
                + $"has lasted for more than {Outliers.LongestRun} steps");
        }

        foreach ((int at, ForecastColumn column) in plan.Columns.Index())
        {
            long given = total(all.Sum(series =>
                series.Future().LongCount(one => !double.IsNaN(series.Columns[at][series.Values.Length - 1 + one.Step]))));
            bool varies = all.Any(series => series.Columns[at].Where(static value => !double.IsNaN(value)).Distinct().Count() > 1);
            string name = CellText.Quote(column.Name);
            if (column.Use == ColumnUse.Known && (total(all.Length) * plan.Horizon) - given is > 0 and var absent)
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
    }

    private string? LatestOutlier(TimeSeries series) =>
        new AdjustedSeries(plan, series.Values, series.Columns).OutlierSteps is [.., var at] && at == series.Values.Length - 1
            ? FormattableString.Invariant($"{series.Values[at]:G6} at {plan.Time.Format(series.Times[at])}")
                + (plan.Group is null ? "" : $" in {CellText.Quote(series.Name)}")
            : null;
}
