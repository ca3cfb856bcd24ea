using System.Numerics.Tensors;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>Chooses the season and the smoothing that all series share, by the errors of their forecasts.</summary>
internal static class SmoothingSearch
{
    private const int MaxValues = 24_000, MaxForecasts = 6000, LongestLag = 2000;

    // A longer season must lower the error by this share, and one that the calendar does not suggest by more.
    private const double CalendarGain = 0.02, OtherGain = 0.08;

    // The share by which the error may rise in return for leaning on the seasonal naive forecast.
    private const double HedgeCost = 0.04;

    private static readonly double[] Alphas = [0.02, 0.05, 0.1, 0.2, 0.35, 0.5, 0.75, 1], Gammas = [0, 0.1, 0.25, 0.5, 1];
    private static readonly double[] NaiveShares = [0.5, 0.4, 0.3, 0.2, 0.1];
    private static readonly (double Beta, double Damping)[] Trends = [(0, 0), (0, 1), (0.02, 1), (0.05, 0.95), (0.2, 0.8)];

    /// <param name="all">The values of each of this rank's series that the model may be fitted to, with NaN for gaps.</param>
    /// <param name="frequency">Suggests the seasons.</param>
    /// <param name="horizon">The number of steps to forecast.</param>
    /// <param name="group">The ranks, which pool a bounded sample of their series and divide the smoothings to try.</param>
    public static Smoothing Run(double[][] all, Frequency frequency, int horizon, ReadingGroup group)
    {
        IEnumerable<double> known = all.SelectMany(static values => values).Where(static value => !double.IsNaN(value));
        double min = group.Concat(known.DefaultIfEmpty(double.MaxValue).Min()).Min();
        double[] logScales = min > 0 ? [0, min / 4] : [0];
        int[] cycles = [.. frequency.Cycles()];
        double[][] sample = Sample(all, Math.Max(MaxValues / 2, 4 * cycles.LastOrDefault()), group);
        int usual = sample.Select(static values => values.Length).Order().ElementAt(sample.Length / 2);
        // Rank 0 decides, here and at the end, because processors may round differently.
        int found = group.Concat(FindCycle(sample, Math.Min(usual / 2, LongestLag)))[0];
        bool isOfCalendar = cycles.Any(steps => Math.Abs(Math.IEEERemainder(found, steps)) <= 0.03 * found && 2 * found > steps);

        var chosen = new Trial(sample, 1, horizon);
        Smoothing best = chosen.Best(logScales, group);
        foreach (int season in cycles.Concat(isOfCalendar || found < 2 ? [] : [found]).Where(steps => 3 * steps <= 2 * usual))
        {
            var trial = new Trial(sample, season, horizon);
            Smoothing seasonal = trial.Best(logScales, group);
            double gain = cycles.Length == 0 || cycles.Contains(season) ? CalendarGain : OtherGain;
            if (trial.ErrorOf(seasonal).All < (1 - gain) * trial.ErrorOf(best).All) (best, chosen) = (seasonal, trial);
        }

        double limit = (1 + HedgeCost) * chosen.ErrorOf(best).All;
        best = NaiveShares.Select(share => best with { NaiveShare = share }).FirstOrDefault(one => chosen.ErrorOf(one).All <= limit, best);
        return group.AllGather(best)[0];
    }

    // The latest steps of series from all over the list.
    private static double[][] Sample(double[][] all, int longest, ReadingGroup group)
    {
        double[][] tails =
            [.. all.Select(values => values.TakeLast(longest).SkipWhile(double.IsNaN).ToArray()).Where(static values => values.Length > 0)];
        long every = 1 + (group.Total(tails.Sum(static values => (long)values.Length)) / Math.Max(MaxValues, longest + 1));
        long first = group.Starts(tails.Length)[group.Rank];
        double[][] own = [.. tails.Where((_, at) => (first + at) % every == 0)];
        (double[] pooled, int end) = (group.Concat(own.SelectMany(static values => values).ToArray()), 0);
        int[] lengths = group.Concat(Array.ConvertAll(own, static values => values.Length));
        return Array.ConvertAll(lengths, length => pooled[end..(end += length)]);
    }

    /// <summary>Returns the lag of the first high peak in the autocorrelation of the detrended series; 0 if there is none.</summary>
    private static int FindCycle(double[][] sample, int longest)
    {
        var correlation = new double[longest + 2];
        foreach (double[] values in sample)
        {
            (double X, double Y)[] known = [.. values.Select(static (y, x) => ((double)x, y)).Where(static one => !double.IsNaN(one.y))];
            (double x, double y) = (known.Average(static one => one.X), known.Average(static one => one.Y));
            double slope = known.Sum(one => (one.X - x) * (one.Y - y)) / Math.Max(1, known.Sum(one => (one.X - x) * (one.X - x)));
            double[] rest = [.. values.Select((value, at) => double.IsNaN(value) ? 0 : value - y - (slope * (at - x)))];
            double total = TensorPrimitives.SumOfSquares<double>(rest);
            for (int lag = 0; total > 0 && lag < Math.Min(correlation.Length, rest.Length); lag++)
            {
                correlation[lag] += TensorPrimitives.Dot<double>(rest.AsSpan(lag), rest.AsSpan(..^lag)) / total;
            }
        }

        // A peak counts by its height above the valley before it, which a wandering level does not add to.
        var heights = new double[longest + 1];
        for (int lag = 2; lag <= longest; lag++)
        {
            bool isPeak = correlation[lag] > 0 && correlation[lag] > correlation[lag - 1] && correlation[lag] >= correlation[lag + 1];
            if (isPeak) heights[lag] = correlation[lag] - TensorPrimitives.Min<double>(correlation.AsSpan(lag / 2, (lag + 1) / 2));
        }

        double highest = heights.Max();
        if (highest <= 0) return 0;
        int first = Array.FindIndex(heights, height => height >= 0.8 * highest);
        return Enumerable.Range(first, Math.Min(1 + (first / 3), heights.Length - first)).MaxBy(lag => heights[lag]);
    }

    /// <summary>The forecasts on which the smoothings of one season are compared.</summary>
    private sealed class Trial
    {
        private readonly (double[] Values, ForecastCase[] Cases, double Unit)[] series;
        private readonly int season;
        private readonly double horizons;
        private SmoothedSeries[] states = [];
        private double logScale = -1;

        public Trial(double[][] sample, int season, int horizon)
        {
            // A horizon beyond the history adds no forecasts to compare, so it must not count against a trend.
            (this.season, horizons) = (season, Math.Max(1, sample.Sum(values => (double)values.Length - FirstOf(values)) / horizon));
            double all = sample.Sum(values => (double)(values.Length - FirstOf(values)) * Math.Min(horizon, values.Length));
            series = [.. sample.Select((values, at) => (
                values, Backtest.Cases(values, FirstOf(values), values.Length, horizon, MaxForecasts / all, at),
                Backtest.NaiveError(values, 1)))];

            // The first state takes two seasons, which a short series cannot spare.
            int FirstOf(double[] values) =>
                Math.Clamp(values.Length >= 3 * season ? 2 * season : season, Math.Min(8, (values.Length + 2) / 3), values.Length) - 1;
        }

        /// <summary>Returns the best of a grid. The errors of single steps are many, and steady the choice among few horizons.</summary>
        public Smoothing Best(double[] logScales, ReadingGroup group)
        {
            Smoothing[] tried =
            [
                .. from scale in logScales
                   from trend in Trends
                   from gamma in season == 1 ? [0] : Gammas
                   from alpha in Alphas
                   select new Smoothing(season, alpha, trend.Beta, gamma, trend.Damping, scale),
            ];
            (Smoothing Smoothing, (double All, double First) Error)[] grid =
                [.. tried.Zip(group.Concat(Array.ConvertAll(group.ShareOf(tried), ErrorOf)))];
            (double all, double first) = (grid.Min(static one => one.Error.All), grid.Min(static one => one.Error.First));
            // A trend has to earn its place.
            return grid.MinBy(one =>
                ((one.Error.All / all) + (one.Error.First / first)) * (one.Smoothing.Damping > 0 ? 1 + (1 / horizons) : 1)).Smoothing;
        }

        /// <summary>Returns the absolute errors at all steps and at the first, in units of each series' usual change.</summary>
        public (double All, double First) ErrorOf(Smoothing smoothing)
        {
            if (smoothing.LogScale != logScale) states = Array.ConvertAll(series, one => new SmoothedSeries(one.Values, smoothing));
            else Array.ForEach(states, state => state.Run(smoothing));
            logScale = smoothing.LogScale;
            (double all, double first) = (1e-6, 1e-6);
            foreach (((double[] values, ForecastCase[] cases, double unit), SmoothedSeries state) in series.Zip(states))
            {
                for (int at = 0; at < cases.Length && unit > 0; at++)
                {
                    (int origin, int step, _) = cases[at];
                    all += Math.Abs(smoothing.Restore(state.Forecast(origin, step)) - values[origin + step]) / unit;
                    if ((at > 0 && cases[at - 1].Origin == origin) || double.IsNaN(values[origin + 1])) continue;
                    first += Math.Abs(smoothing.Restore(state.Forecast(origin, 1)) - values[origin + 1]) / unit;
                }
            }

            return (all, first);
        }
    }
}
