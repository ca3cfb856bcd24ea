namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>
/// Two classical forecasts that are fitted to one series alone: Theta, which is simple smoothing with half of the series' slope (Hyndman
/// and Billah 2003), and smoothing with the kind of trend that fits best. They are fitted again as the origin advances, never to a later
/// value, so a model stores none of their parameters. Fastest with ascending origins. Not thread-safe.
/// </summary>
/// <param name="values">The series, with NaN for gaps.</param>
/// <param name="season">The steps in a season. It counts as far as the series shows it.</param>
internal sealed class ClassicalForecast(double[] values, int season)
{
    private const int FewestValues = 4, FirstValues = 10, MaxEvidence = 100, KindEvidence = 8;
    private const double Gamma = 0.2, Beta = 0.2, Damping = 0.98, MinWeight = 0.01, MinFactor = 0.01;

    private static readonly double[] Alphas = [0.03, 0.1, 0.2, 0.35, 0.55, 0.8, 1];

    private readonly int window = Math.Max(1000, 6 * season);
    private Filter[] theta = [], trended = [];
    private int fitted = -1, next;

    /// <summary>The <see cref="SeasonalIndices.Strength"/> behind the latest forecast.</summary>
    public double SeasonStrength { get; private set; }

    /// <summary>Returns both forecasts for some steps after an origin; NaN if the history is too short.</summary>
    public (double Theta, double Trend) Forecast(int origin, int step)
    {
        // A fit serves until the history has grown by 3 to 6 %.
        int spacing = Math.Min(window / 4, 1 << Math.Max(0, int.Log2(origin + 1) - 4)), end = (origin + 1) / spacing * spacing;
        if (origin + 1 >= 2 * season) end = Math.Max(end, 2 * season);
        if (end != fitted || origin + 1 < next) Fit(Math.Max(0, end - window), fitted = next = end);
        double damped = Damping * (1 - Math.Pow(Damping, step)) / (1 - Damping);
        (double, double) forecasts = (Mean(theta), Mean(trended));
        next = origin + 1;
        return forecasts;

        double Mean(Filter[] filters)
        {
            double sum = 0, weights = 0;
            foreach (Filter filter in filters)
            {
                filter.Follow(values.AsSpan(next..(origin + 1)));
                (sum, weights) = (sum + (filter.Weight * filter.Forecast(step, damped)), weights + filter.Weight);
            }

            return sum / weights;
        }
    }

    private static double SlopeOf(ReadOnlySpan<double> series)
    {
        double count = 0, x = 0, y = 0, squares = 0, products = 0;
        for (int at = 0; at < series.Length; at++)
        {
            if (double.IsNaN(series[at])) continue;
            double distance = at - x;
            x += distance / ++count;
            y += (series[at] - y) / count;
            (squares, products) = (squares + (distance * (at - x)), products + (distance * (series[at] - y)));
        }

        return squares > 0 ? products / squares : 0;
    }

    // Averaging by likelihood is steadier on short series than taking the best.
    private static Filter[] Weigh(Filter[][] kinds, int count)
    {
        double best = kinds.Min(static filters => filters.Min(static filter => filter.Error));
        foreach (Filter[] filters in kinds)
        {
            double min = filters.Min(static filter => filter.Error), total = 0;
            foreach (Filter filter in filters) total += filter.Weight = Math.Pow(min / filter.Error, Math.Min(count, MaxEvidence));
            foreach (Filter filter in filters) filter.Weight *= Math.Pow(best / min, KindEvidence) / total;
        }

        return [.. kinds.SelectMany(static filters => filters).Where(static filter => filter.Weight >= MinWeight)];
    }

    // Theta's filters come first.
    private static Filter[] FiltersOf(double[] series, SeasonalIndices indices)
    {
        double[] adjusted = indices.RemoveFrom(series);
        double slope = SlopeOf(adjusted), early = SlopeOf(adjusted.AsSpan(0, Math.Min(FirstValues, adjusted.Length)));
        (double Slope, bool Adapts)[] trends = [(slope / 2, false), (0, false), (slope, false), ((slope + early) / 2, true)];
        Filter[] filters = [.. from trend in trends from alpha in Alphas select new Filter(indices, alpha, trend.Slope, trend.Adapts)];
        foreach (Filter filter in filters)
        {
            filter.Start(adjusted);
            filter.Follow(series);
        }

        return filters;
    }

    private void Fit(int start, int end)
    {
        double[] series = [.. values[start..end].SkipWhile(double.IsNaN)];
        int count = series.Count(double.IsFinite);
        (theta, trended, SeasonStrength) = ([], [], 0);
        if (count < FewestValues) return;
        var additive = new SeasonalIndices(series, series.Length >= 2 * season ? season : 1, areFactors: false);
        SeasonStrength = additive.Strength;
        Filter[][] kinds = SeasonStrength == 0 || series.Any(static value => value <= 0)
            ? [FiltersOf(series, additive)]
            : [FiltersOf(series, additive), FiltersOf(series, new(series, season, areFactors: true))];
        theta = Weigh(Array.ConvertAll(kinds, static filters => filters[..Alphas.Length]), count);
        trended = Weigh(Array.ConvertAll(kinds, static filters => filters[Alphas.Length..]), count);
    }

    /// <summary>The latest state of one smoothing, whose slope is either constant, or damped and adapting.</summary>
    private sealed class Filter(SeasonalIndices first, double alpha, double slope, bool adapts)
    {
        private readonly double[] indices = [.. first.Values];
        private readonly double gamma = Gamma * first.Strength;
        private readonly bool areFactors = first.AreFactors;
        private double level;
        private int place;

        /// <summary>The sum of the absolute errors of single steps. Above 0.</summary>
        public double Error { get; private set; } = 1e-30;

        public double Weight { get; set; }

        /// <summary>Sets the first level by smoothing backwards.</summary>
        [MethodImpl(MethodImplOptions.AggressiveOptimization)]
        public void Start(double[] adjusted)
        {
            double weight = 1, total = 0;
            for (int at = 0; at < adjusted.Length && weight > MinWeight; at++, weight *= 1 - alpha)
            {
                if (!double.IsNaN(adjusted[at])) (level, total) = (level + (weight * (adjusted[at] - ((at + 1) * slope))), total + weight);
            }

            level /= total;
        }

        [MethodImpl(MethodImplOptions.AggressiveOptimization)]
        public void Follow(ReadOnlySpan<double> later)
        {
            // In locals, the state stays in registers.
            double now = level;
            double trend = slope;
            double errors = Error;
            int at = place;
            foreach (double value in later)
            {
                ref double index = ref indices[at];
                if (++at == indices.Length) at = 0;
                if (adapts) trend *= Damping;
                now += trend;
                if (double.IsNaN(value)) continue;
                double error = (areFactors ? value / index : value - index) - now;
                errors += Math.Abs(areFactors ? error * index : error);
                now += alpha * error;
                if (adapts) trend += alpha * Beta * error;
                if (!areFactors) index += gamma * (1 - alpha) * error;
                else if (now > 0) index = Math.Max(MinFactor, index + (gamma * Math.Min(index, (value / now) - index)));
            }

            level = now;
            slope = trend;
            Error = errors;
            place = at;
        }

        public double Forecast(int step, double dampedSteps)
        {
            double line = level + (slope * (adapts ? dampedSteps : step)), index = indices[(place + step - 1) % indices.Length];
            return areFactors ? line * index : line + index;
        }
    }
}
