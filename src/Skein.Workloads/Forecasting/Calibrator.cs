using Skein.Data.Tables.Inference;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>
/// Sets the blend and the widths of the intervals from backtests that end before the test span. The smoothings have few
/// parameters, so all their errors give the width at each step. The trees' errors count only where they were not trained, and scale those
/// widths. Both were chosen on these errors, which therefore understate new ones, the more so the fewer horizons they span. Series
/// that have been constant do not count: their exact forecasts would narrow the intervals of all others.
/// </summary>
internal static class Calibrator
{
    private const double Coverage = ForecastCalibration.Coverage, Margin = 1.2, LargestMargin = 0.5;
    private const int FewestErrors = 4;

    // The width for normal errors, in units of their mean absolute value.
    private const double NormalWidth = 1.6;

    // The trees must lower the error by this share, divided by the number of horizons.
    private const double MinGain = 0.6;

    private const double UsualTheta = 0.4, UsualTrend = 0.3, ShareCost = 0.6;

    // With more of both, a sample of the series sets the widths.
    private const int FewestSeries = 500, FewestForecasts = 50_000;

    private static readonly double[] Weights = [0, 0.25, 0.5, 0.75, 1];

    /// <param name="data">The series.</param>
    /// <param name="stopping">The forecasts between the training span and the test span.</param>
    /// <param name="forecaster">Runs the trees.</param>
    /// <param name="peers">The ranks that divide the series.</param>
    public static ForecastCalibration Run(ForecastData data, Backtest stopping, Forecaster forecaster, ReadingGroup peers)
    {
        ForecastPlan plan = data.Plan;
        double testFrom = data.Outline.TestFrom;
        ReadingGroup owners = stopping.Division is null ? ReadingGroup.Alone : peers;
        var whole = new Backtest(plan, data.Series, owners, double.NegativeInfinity, testFrom);
        (TimeSeries Series, ForecastCase[] Cases)[] sample = whole.ShareOf(peers);
        long[] starts = peers.Starts(sample.Length);
        long every = plan.ClassicalSeason is null ? 1 : 1 + Math.Min(starts[^1] / FewestSeries, whole.Count / FewestForecasts);
        sample = [.. sample.Where((_, at) => ValidationSplit.Mix((ulong)(starts[peers.Rank] + at)) % (ulong)every == 0)];

        (ForecastBlend plain, double[] plainWidths) = Fit(ahead: 0);
        if (plan.Columns.All(static one => one.Use == ColumnUse.Past)) return new(testFrom, plainWidths, plain, plain);
        (ForecastBlend informed, double[] informedWidths) = Fit(ulong.MaxValue);
        return new(testFrom, plainWidths, plain, informed) { InformedWidths = informedWidths };

        // Series of the same period share its conditions, so the margin depends on their length rather than on their number.
        double MarginAt(int step) => plan.ClassicalSeason is null
            ? 1 / Math.Max(1, whole.Horizons)
            : Math.Min(LargestMargin, Margin * step / (plan.WarmUp + (whole.Horizons * plan.Horizon / starts[^1])));

        (ForecastBlend, double[]) Fit(ulong ahead)
        {
            Row[] all = peers.Together(() => sample.SelectMany(one => RowsOf(plan, one.Series, one.Cases, ahead, null)).ToArray());
            Row[] rows = peers.Together(() =>
                stopping.ShareOf(peers).SelectMany(one => RowsOf(plan, one.Series, one.Cases, ahead, forecaster)).ToArray());
            ForecastBlend blend = Weights.Select(static weight => new ForecastBlend(weight, 1)).MinBy(one => ErrorOf(one, rows, peers))!;
            bool hasTrees = ErrorOf(blend, rows, peers) < (1 - (MinGain / stopping.Horizons)) * ErrorOf(new(0, 1), rows, peers);
            if (!hasTrees) blend = new(0, 1);
            if (plan.ClassicalSeason is not null)
            {
                blend = hasTrees ? WithShares(blend, rows, stopping.Horizons, peers) : WithShares(blend, all, whole.Horizons, peers);
            }

            double[] widths = [.. WidthsOf(plan, blend, all, peers).Select((width, at) => width * (1 + MarginAt(at + 1)))];
            if (!hasTrees) return (blend, widths);
            // The more the trees explain, the less the other errors say about theirs, and the more their own quantile counts.
            double before = WidthOf(blend with { Weight = 0 }), ratio = before > 0 ? WidthOf(blend) / before : 1;
            double factor = ratio * Math.Pow(before, Math.Clamp(1 - ratio, 0, 1));
            return (blend with { Width = Math.Min(Math.Max(1, factor), factor * (1 + (1 / stopping.Horizons))) }, widths);

            double WidthOf(ForecastBlend one) =>
                Quantile(new(peers, Array.ConvertAll(rows, row => row.ErrorOf(one) / ((widths[row.Step - 1] * row.Spread) + 1e-9))));
        }
    }

    private static IEnumerable<Row> RowsOf(ForecastPlan plan, TimeSeries series, ForecastCase[] own, ulong ahead, Forecaster? trees)
    {
        var features = new ForecastFeatures(plan, series);
        SmoothedSeries smoothed = features.Smoothed;
        ForecastCase[] cases = [.. from forecast in own where smoothed.HasErrors(forecast.Origin) select forecast with { Ahead = ahead }];
        (float[]? corrections, ClassicalShift[] classical) = (trees?.Correct(features, cases), features.Adjusted.Classical(cases));
        return cases.Select((one, at) => new Row(
            one.Step, corrections?[at] ?? 0, features.Adjusted.ErrorOf(one), classical[at],
            classical[at].Narrowing * features.Adjusted.SpreadAt(one.Origin) / smoothed.Scales[one.Origin]));
    }

    // An even blend is hard to beat, so the fewer horizons a backtest spans, the more it must gain to move the shares.
    private static ForecastBlend WithShares(ForecastBlend blend, Row[] rows, double horizons, ReadingGroup peers)
    {
        IEnumerable<ForecastBlend> grid =
            from theta in Enumerable.Range(0, 11)
            from trend in Enumerable.Range(0, 11 - theta)
            select blend with { Theta = theta / 10.0, Trend = trend / 10.0 };
        return grid.MinBy(one =>
        {
            (double theta, double trend) = (one.Theta - UsualTheta, one.Trend - UsualTrend);
            double distance = (theta * theta) + (trend * trend) + ((theta + trend) * (theta + trend));
            return ErrorOf(one, rows, peers) * (1 + (ShareCost * distance / Math.Sqrt(Math.Max(1, horizons))));
        })!;
    }

    private static double ErrorOf(ForecastBlend blend, Row[] rows, ReadingGroup peers)
    {
        var sum = new ExactSum();
        foreach (Row row in rows)
        {
            ClassicalShift classical = row.Classical with { Theta = Limit(row.Classical.Theta), Trend = Limit(row.Classical.Trend) };
            sum.Add(Math.Abs(Limit(row.Error) - blend.Shift(row.Correction, classical)));
        }

        peers.Sum(sum.Limbs);
        return sum.Value;

        static double Limit(double error) => Math.Clamp(error, -ForecastRows.LargestError, ForecastRows.LargestError);
    }

    private static double[] WidthsOf(ForecastPlan plan, ForecastBlend blend, Row[] rows, ReadingGroup peers)
    {
        ILookup<int, double> own = rows.ToLookup(static row => row.Step - 1, row => row.ErrorOf(blend) / row.Spread);
        var widths = new double[plan.Horizon];
        for (int at = 0; at < widths.Length; at++)
        {
            var errors = new SortedValues(peers, [.. own[at]]);
            // Beyond the backtest's reach, the width grows like that of a random walk.
            widths[at] = at == 0 || errors.Count >= FewestErrors ? Quantile(errors) : widths[at - 1] * Math.Sqrt((at + 1.0) / at);
        }

        return PooledWidths.Smooth(widths, own, peers);
    }

    // The conformal quantile, which allows for the size of the sample.
    private static double Quantile(SortedValues errors) =>
        errors.Count == 0 ? NormalWidth : errors[Math.Min(errors.Count, (long)Math.Ceiling((errors.Count + 1) * Coverage)) - 1];

    /// <summary>One forecast of a backtest, relative to the smoothed one and in the unit of the trees.</summary>
    private readonly record struct Row(int Step, float Correction, double Error, ClassicalShift Classical, double Spread)
    {
        public double ErrorOf(ForecastBlend blend) => Math.Abs(Error - blend.Shift(Correction, Classical));
    }
}
