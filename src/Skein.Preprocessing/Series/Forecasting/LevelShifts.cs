namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>A lasting change of a series' level.</summary>
/// <param name="Start">The first step at the new level.</param>
/// <param name="Before">The mean forecast of the steps that showed the change.</param>
/// <param name="After">Their mean value.</param>
/// <param name="IsFactor">Whether the season and the noise have changed in proportion.</param>
internal readonly record struct LevelShift(int Start, double Before, double After, bool IsFactor)
{
    /// <summary>Moves a value from the old level to the new.</summary>
    public double Apply(double value) => IsFactor ? value * After / Before : value + After - Before;
}

/// <summary>The history from which a series is forecast, from one origin on.</summary>
/// <param name="FirstOrigin">The origin at which the shift was confirmed or undone.</param>
/// <param name="Values">The series, with the steps before each confirmed shift moved to its level.</param>
/// <param name="Shift">The shift that was confirmed at that origin, or null.</param>
internal sealed record ShiftedHistory(int FirstOrigin, double[] Values, LevelShift? Shift);

/// <summary>
/// Finds lasting changes of a series' level, from earlier values alone. A steady series has a slow smoothing and a long memory of seasons,
/// so all parts of a forecast would lag for months. Instead, they get a history that has always been at the new level.
/// </summary>
/// <remarks>
/// A shift is three months, four other long steps or 14 days that lie far on one side of their forecasts, at a level of their own. While it
/// is recent, a single value at the old level undoes it. Steps of less than a day need none of this: their smoothing catches up sooner.
/// </remarks>
internal static class LevelShifts
{
    private const int FewestSteps = 8, LastingMonths = 3, LastingSteps = 4, LastingDays = 14;

    // In usual errors: the least distance of a step from its forecast, and of the new level from the old.
    private const double MinError = 2, MinShift = 3.5;

    // As shares of the shift: the scatter around the new level, and the distance at which a value is back at the old one.
    private const double MaxScatter = 1.0 / 3, Returned = 1.0 / 3;

    // A smooth series whose trend bends misses its forecasts by many errors, but by less than this share of its level.
    private const double MinChange = 0.15;

    // A level that multiplies by more has started from nearly nothing, and its noise must not grow with it.
    private const double LargestFactor = 4;

    // Each shift takes a pass over the series. One that shifts more often has a fast smoothing.
    private const int MaxHistories = 24;

    // For so many times its confirmation, a shift is recent.
    private const int RecentSpans = 4;

    /// <summary>Returns the number of steps that confirm a shift; null if the plan follows none.</summary>
    public static int? CountLastingSteps(ForecastPlan plan) => plan switch
    {
        { FollowsLevelShifts: false } => null,
        { Frequency.Unit: StepUnit.Month } => LastingMonths,
        { Frequency.Unit: StepUnit.Number } or { Frequency.OpenLength: >= 7 * SeriesTime.Day } => LastingSteps,
        { Frequency.OpenLength: >= SeriesTime.Day } => LastingDays,
        _ => null,
    };

    /// <summary>Returns the histories of a series in the order of their origins. The first is the series itself.</summary>
    public static List<ShiftedHistory> Find(ForecastPlan plan, TimeSeries series)
    {
        List<ShiftedHistory> histories = [new(0, series.Values, null)];
        if (CountLastingSteps(plan) is not { } lasting) return histories;

        while (histories.Count < MaxHistories)
        {
            ShiftedHistory current = histories[^1];
            var search = new Search(plan, current.Values, series.Columns, lasting);
            int from = Math.Max(current.FirstOrigin + 1, plan.Smoothing.Season + FewestSteps);
            if (search.FindNext(from) is not var (shift, confirmed)) break;

            double[] moved = [.. current.Values.Select((value, at) => at < shift.Start ? shift.Apply(value) : value)];
            histories.Add(new(confirmed, moved, shift));
            if (search.FindReturn(shift, confirmed) is { } returned) histories.Add(new(returned, current.Values, null));
        }

        return histories;
    }

    /// <summary>Returns the shift that a series' forecasts follow, if it is recent; otherwise null.</summary>
    public static LevelShift? FindRecent(ForecastPlan plan, TimeSeries series, ShiftedHistory latest) =>
        series.Values.Length - latest.FirstOrigin <= RecentSpans * CountLastingSteps(plan) ? latest.Shift : null;

    private sealed class Search(ForecastPlan plan, double[] values, double[][] columns, int lasting)
    {
        private readonly AdjustedSeries adjusted = new(plan, values, columns);
        private readonly int firstNegative = Array.FindIndex(values, static value => value < 0);

        public (LevelShift Shift, int Confirmed)? FindNext(int from)
        {
            for (int start = from; start + lasting <= values.Length; start++)
            {
                if (double.IsNaN(values[start]) || CollectRun(start) is not { } run) continue;
                if (Measure(run) is { } shift) return (shift, run[^1]);
            }

            return null;
        }

        public int? FindReturn(LevelShift shift, int confirmed)
        {
            int end = Math.Min(values.Length, confirmed + (RecentSpans * lasting));
            for (int at = confirmed + 1; at < end; at++)
            {
                double old = Forecast(shift.Start - 1, at);
                double change = shift.Apply(old) - old;
                // On a closed day, both levels are the same.
                bool differs = Math.Abs(change) > Math.Abs(shift.After - shift.Before) / 2;
                if (differs && (values[at] - old) / change < Returned) return at;
            }

            return null;
        }

        // Returns the next known steps if they miss their forecasts on one side. Among days, closed ones with a target of 0 may not.
        private List<int>? CollectRun(int start)
        {
            double usual = adjusted.Smoothed.Scales[start - 1];
            double first = ErrorAt(start) / usual;
            if (Math.Abs(first) <= MinError) return null;

            int allowed = lasting == LastingDays ? lasting / 3 : 0;
            List<int> run = [start];
            for (int at = start + 1; at < values.Length; at++)
            {
                if (double.IsNaN(values[at])) continue;
                run.Add(at);
                bool isFar = ErrorAt(at) / usual * Math.CopySign(1, first) > MinError;
                if (run.Count == lasting) return isFar ? run : null;
                if (!isFar && --allowed < 0) return null;
            }

            return null;
        }

        private LevelShift? Measure(List<int> run)
        {
            int origin = run[0] - 1;
            double[] expected = [.. run.Select(at => Forecast(origin, at))];
            double before = expected.Average(), after = run.Average(at => values[at]);
            bool isAmount = firstNegative < 0 || firstNegative > run[^1];
            var shift = new LevelShift(run[0], before, after, IsFactor: isAmount && before > 0 && after <= LargestFactor * before);

            double size = Math.Abs(plan.Smoothing.Transform(after) - plan.Smoothing.Transform(before)) / adjusted.Smoothed.Scales[origin];
            double scatter = Math.Sqrt(run.Zip(expected, (at, old) => Math.Pow(values[at] - shift.Apply(old), 2)).Average());
            double change = Math.Abs(after - before);
            return size > MinShift && change > MinChange * Math.Abs(before) && scatter < MaxScatter * change ? shift : null;
        }

        // The smoothing's own errors are 0 at the outliers that it leaves out.
        private double ErrorAt(int at) => plan.Smoothing.Transform(values[at]) - adjusted.Forecast(new(at - 1, 1, ulong.MaxValue));

        private double Forecast(int origin, int at) => plan.Smoothing.Restore(adjusted.Forecast(new(origin, at - origin, ulong.MaxValue)));
    }
}
