namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>
/// Adapts intervals to one series by feedback. It replays the forecasts of the history: each miss widens the later intervals, and each hit
/// narrows them a quarter as much, so they are in balance at a coverage of 80 %.
/// </summary>
/// <remarks>
/// The replay leaves out the trees, whose errors are too small on the times that they were trained on. The widths change by a factor of up
/// to 2.7 in all.
/// </remarks>
internal static class CoverageTracking
{
    // Of a longer horizon, so many evenly spaced steps are replayed.
    private const int MaxSteps = 8;

    // Feedback arrives up to a horizon late, so it is spread over a horizon. Over fewer steps than this, it would follow noise.
    private const int FewestResponseSteps = 6;

    // A long run of hits, such as a closed shop's zeros, must not take long to undo.
    private const double LargestLogFactor = 1;

    /// <summary>Returns the logarithm of the factor for the widths at each origin. None depends on a later target.</summary>
    public static double[] Run(ForecastPlan plan, ForecastCalibration calibration, ForecastFeatures series)
    {
        var logFactors = new double[series.Series.Values.Length];
        if (!plan.TracksCoverage) return logFactors;

        int stride = (plan.Horizon + MaxSteps - 1) / MaxSteps;
        int[] steps = [.. Enumerable.Range(1, plan.Horizon).Where(step => (step - 1) % stride == (stride - 1) / 2)];
        double rate = 1.0 / (steps.Length * Math.Max(plan.Horizon, FewestResponseSteps));
        ForecastCase[] cases = [.. ListCases(plan, series, steps)];
        ClassicalShift[] classical = series.Adjusted.Classical(cases);

        // By the time that was forecast, which is when a miss becomes known.
        var excessMisses = new double[logFactors.Length];
        double logFactor = 0;
        int row = 0;
        for (int origin = 0; origin < logFactors.Length; origin++)
        {
            logFactor = Math.Clamp(logFactor + (rate * excessMisses[origin]), -LargestLogFactor, LargestLogFactor);
            logFactors[origin] = logFactor;
            double factor = Math.Exp(logFactor);
            for (; row < cases.Length && cases[row].Origin == origin; row++)
            {
                bool isHit = IsCovered(cases[row], classical[row], factor);
                excessMisses[origin + cases[row].Step] += ForecastCalibration.Coverage - (isHit ? 1 : 0);
            }
        }

        return logFactors;

        bool IsCovered(ForecastCase forecast, ClassicalShift shift, double factor)
        {
            (bool any, bool all) = series.IsInformed(forecast);
            double error = series.Adjusted.ErrorOf(forecast) - calibration.BlendOf(any).Shift(correction: 0, shift);
            double width = series.Adjusted.SpreadAt(forecast.Origin) * calibration.WidthAt(forecast.Step, all) * shift.Narrowing;
            return Math.Abs(error) * series.Smoothed.Scales[forecast.Origin] <= factor * width;
        }
    }

    private static IEnumerable<ForecastCase> ListCases(ForecastPlan plan, ForecastFeatures series, int[] steps)
    {
        double[] values = series.Series.Values;
        ulong known = plan.MaskKnownColumns();
        for (int origin = Math.Max(0, plan.WarmUp - 1); origin < values.Length; origin++)
        {
            if (double.IsNaN(values[origin]) || !series.Smoothed.HasErrors(origin)) continue;
            foreach (int step in steps)
            {
                if (origin + step < values.Length && !double.IsNaN(values[origin + step])) yield return new(origin, step, known);
            }
        }
    }
}
