using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Series;

namespace Skein.Workloads.Forecasting;

/// <summary>
/// Sets the weight of the trees and the widths of the intervals from backtests that end before the test span. The smoothing has few
/// parameters, so all of its errors give the width at each step. The trees' errors count only where they were not trained, and scale those
/// widths. Both were chosen on these errors, which therefore understate new ones, the more so the fewer horizons they span. Series
/// that have been constant do not count: their exact forecasts would narrow the intervals of all others.
/// </summary>
internal static class Calibrator
{
    private const double Coverage = 0.8;
    private const int FewestErrors = 4;

    // The width for normal errors, in units of their mean absolute value.
    private const double NormalWidth = 1.6;

    // The trees must lower the error by this share, divided by the number of horizons.
    private const double LeastGain = 0.6;

    private static readonly double[] Weights = [0, 0.25, 0.5, 0.75, 1];

    /// <param name="data">The series.</param>
    /// <param name="stopping">The forecasts between the training span and the test span.</param>
    /// <param name="forecaster">Runs the trees.</param>
    /// <param name="peers">The ranks that divide the series.</param>
    public static ForecastCalibration Run(ForecastData data, Backtest stopping, Forecaster forecaster, ReadingGroup peers)
    {
        ForecastPlan plan = data.Plan;
        ReadingGroup owners = stopping.Division is null ? ReadingGroup.Alone : peers;
        double[] widths = WidthsOf(plan, new(plan, data.Series, owners, double.NegativeInfinity, data.TestFrom), peers);
        TreeEffect plain = Fit(ahead: 0);
        return new(data.TestFrom, widths, plain, plan.Columns.Any(static one => one.Use != ColumnUse.Past) ? Fit(ulong.MaxValue) : plain);

        IEnumerable<(double, double, double)> RowsOf(TimeSeries series, ForecastCase[] own, ulong ahead)
        {
            var features = new ForecastFeatures(plan, series);
            ForecastCase[] cases =
                [.. from forecast in own where features.Smoothed.HasErrors(forecast.Origin) select forecast with { Ahead = ahead }];
            return cases.Zip(forecaster.Correct(features, cases), (forecast, correction) => (
                ForecastRows.ErrorOf(features.Smoothed, forecast), (double)correction,
                (widths[forecast.Step - 1] * SpreadOf(features.Smoothed, forecast)) + 1e-9));
        }

        TreeEffect Fit(ulong ahead)
        {
            (double Error, double Correction, double Width)[] rows =
                peers.Together(() => stopping.ShareOf(peers).SelectMany(one => RowsOf(one.Series, one.Cases, ahead)).ToArray());
            double best = Weights.MinBy(ErrorWith);
            if (ErrorWith(best) >= (1 - (LeastGain / stopping.Horizons)) * ErrorWith(0)) return new(0, 1);
            // The more the trees explain, the less the smoothing's errors say about theirs, and the more their own quantile counts.
            double before = WidthWith(0), ratio = before > 0 ? WidthWith(best) / before : 1;
            double factor = ratio * Math.Pow(before, Math.Clamp(1 - ratio, 0, 1));
            return new(best, Math.Min(Math.Max(1, factor), factor * (1 + (1 / stopping.Horizons))));

            double ErrorWith(double share)
            {
                var sum = new ExactSum();
                foreach ((double error, double correction, _) in rows)
                {
                    sum.Add(Math.Abs(Math.Clamp(error, -ForecastRows.LargestError, ForecastRows.LargestError) - (share * correction)));
                }

                peers.Sum(sum.Limbs);
                return sum.Value;
            }

            double WidthWith(double share) =>
                Quantile(new(peers, Array.ConvertAll(rows, row => Math.Abs(row.Error - (share * row.Correction)) / row.Width)));
        }
    }

    // In the unit of the trees.
    private static double SpreadOf(SmoothedSeries series, ForecastCase forecast) =>
        series.Spreads[forecast.Origin] / series.Scales[forecast.Origin];

    private static double[] WidthsOf(ForecastPlan plan, Backtest backtest, ReadingGroup peers)
    {
        List<double>[] own = [.. Enumerable.Range(0, plan.Horizon).Select(static _ => new List<double>())];
        peers.Together(() => Array.ForEach(backtest.ShareOf(peers), series =>
        {
            var smoothed = new SmoothedSeries(series.Series.Values, plan.Smoothing);
            foreach (ForecastCase forecast in series.Cases.Where(one => smoothed.HasErrors(one.Origin)))
            {
                own[forecast.Step - 1].Add(Math.Abs(ForecastRows.ErrorOf(smoothed, forecast)) / SpreadOf(smoothed, forecast));
            }
        }));
        var widths = new double[plan.Horizon];
        for (int at = 0; at < widths.Length; at++)
        {
            var errors = new SortedValues(peers, [.. own[at]]);
            // Beyond the backtest's reach, the width grows like that of a random walk.
            widths[at] = at == 0 || errors.Count >= FewestErrors ? Quantile(errors) : widths[at - 1] * Math.Sqrt((at + 1.0) / at);
        }

        return Array.ConvertAll(widths, width => width * (1 + (1 / Math.Max(1, backtest.Horizons))));
    }

    // The conformal quantile, which allows for the size of the sample.
    private static double Quantile(SortedValues errors) =>
        errors.Count == 0 ? NormalWidth : errors[Math.Min(errors.Count, (long)Math.Ceiling((errors.Count + 1) * Coverage)) - 1];
}
