namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>The season of a classical decomposition, shrunk by the share of it that noise would explain. Immutable.</summary>
internal sealed class SeasonalIndices
{
    /// <param name="series">At least two seasons, with NaN for gaps.</param>
    /// <param name="season">The steps in a season; 1 for none.</param>
    /// <param name="areFactors">Whether the season multiplies the level, which needs positive values.</param>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public SeasonalIndices(double[] series, int season, bool areFactors)
    {
        (Values, AreFactors) = (new double[season], areFactors);
        if (season == 1) return;
        double[] levels = LevelsOf(series, season, areFactors), counts = new double[season];
        double within = 0, between = 0;
        for (int at = 0; at < series.Length; at++)
        {
            double index = areFactors ? (series[at] / levels[at]) - 1 : series[at] - levels[at], distance = index - Values[at % season];
            if (double.IsNaN(index)) continue;
            Values[at % season] += distance / ++counts[at % season];
            within += distance * (index - Values[at % season]);
        }

        double mean = Values.Average(), freedom = counts.Sum(static count => Math.Max(0, count - 1));
        for (int at = 0; at < season; at++) between += counts[at] * (Values[at] - mean) * (Values[at] - mean);
        Strength = between * freedom > 0 ? Math.Max(0, 1 - (within / freedom / (between / (season - 1)))) : 0;
        foreach (ref double index in Values.AsSpan())
        {
            index = areFactors ? 1 + (Strength * (index - mean) / (1 + mean)) : Strength * (index - mean);
        }
    }

    /// <summary>The index of each step of the first season.</summary>
    public double[] Values { get; }

    public bool AreFactors { get; }

    /// <summary>The share of the observed season that is kept, from 0 to 1.</summary>
    public double Strength { get; }

    public double[] RemoveFrom(double[] series) =>
        [.. series.Select((value, at) => AreFactors ? value / Values[at % Values.Length] : value - Values[at % Values.Length])];

    // A centered moving average. A short series cannot spare its ends, so a line continues the average there.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static double[] LevelsOf(double[] series, int season, bool arePositive)
    {
        double[] sums = new double[series.Length + 1], counts = new double[series.Length + 1], levels = new double[series.Length];
        for (int at = 0; at < series.Length; at++)
        {
            (sums[at + 1], counts[at + 1]) = double.IsNaN(series[at]) ? (sums[at], counts[at]) : (sums[at] + series[at], counts[at] + 1);
        }

        for (int at = 0, half = season / 2; at < series.Length; at++)
        {
            int center = Math.Clamp(at, half, series.Length - 1 - half), outer = at < half ? 0 : series.Length - (2 * season);
            double level = (MeanFrom(center - half) + MeanFrom(center + half + 1 - season)) / 2;
            double rise = at == center ? 0 : (at - center) * (MeanFrom(outer + season) - MeanFrom(outer)) / season;
            levels[at] = level + (arePositive ? Math.Max(rise, -level / 2) : rise);
        }

        return levels;

        double MeanFrom(int start) => (sums[start + season] - sums[start]) / (counts[start + season] - counts[start]);
    }
}
