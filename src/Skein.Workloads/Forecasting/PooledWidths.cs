using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>
/// Smooths the widths of the intervals across the horizon. The errors of all steps fit one curve, a power of the step, and each step's own
/// quantile replaces it as its errors become many.
/// </summary>
internal static class PooledWidths
{
    // With so many errors, a step's own quantile counts as much as the curve. Neighbouring errors are far from independent.
    private const double TrustedErrors = 100;

    // The power is 0 for noise and 0.5 for a random walk. The usual one counts as much as this many errors.
    private const double UsualPower = 0.25, PriorErrors = 10;

    /// <summary>Returns the width at each step. Collective.</summary>
    /// <param name="widths">Each step's own quantile.</param>
    /// <param name="errors">This rank's absolute errors, by the index of their step.</param>
    /// <param name="peers">The ranks that divide the errors.</param>
    public static double[] Smooth(double[] widths, ILookup<int, double> errors, ReadingGroup peers)
    {
        long[] counts = [.. widths.Select((_, at) => (long)errors[at].Count())];
        peers.Sum(counts);
        int reach = Array.FindLastIndex(counts, static count => count > 0) + 1;
        if (reach < 2) return widths;

        double power = FitPower(widths, counts);
        var pooled = new SortedValues(peers, [.. errors.SelectMany(step => step.Select(error => error / Math.Pow(step.Key + 1, power)))]);
        // The steps forecast the same times, so only the errors of one step count as the size of the sample.
        double level = ForecastCalibration.Coverage * (1 + (1.0 / counts.Max()));
        double first = pooled[Math.Min(pooled.Count - 1, (long)(level * pooled.Count))];

        var smoothed = new double[widths.Length];
        for (int at = 0; at < reach; at++)
        {
            double odds = Math.Pow(counts[at] / TrustedErrors, 2);
            smoothed[at] = double.Lerp(first * Math.Pow(at + 1, power), widths[at], odds / (1 + odds));
        }

        // Beyond the backtest's reach, the width grows like that of a random walk.
        for (int at = reach; at < smoothed.Length; at++) smoothed[at] = smoothed[at - 1] * Math.Sqrt((at + 1.0) / at);
        return smoothed;
    }

    // A ridge regression of the logarithms, weighted by the numbers of errors.
    private static double FitPower(double[] widths, long[] counts)
    {
        int[] steps = [.. Enumerable.Range(0, widths.Length).Where(at => counts[at] > 0 && widths[at] > 0)];
        double center = steps.Sum(at => counts[at] * Math.Log(at + 1)) / steps.Sum(at => counts[at]);
        double covariance = steps.Sum(at => counts[at] * (Math.Log(at + 1) - center) * Math.Log(widths[at]));
        double variance = steps.Sum(at => counts[at] * Math.Pow(Math.Log(at + 1) - center, 2));
        return Math.Clamp((covariance + (PriorErrors * UsualPower)) / (variance + PriorErrors), 0, 1);
    }
}
