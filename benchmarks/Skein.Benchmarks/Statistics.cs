namespace Skein.Benchmarks;

internal static class Statistics
{
    public static double Median(IEnumerable<double> values)
    {
        double[] sorted = [.. values.Order()];
        return (sorted[(sorted.Length - 1) / 2] + sorted[sorted.Length / 2]) / 2;
    }

    /// <summary>Formats speed-ups as the tables show them: the median, and the worst round in parentheses.</summary>
    public static string MedianAndLowest(IReadOnlyCollection<double> ratios) =>
        FormattableString.Invariant($"{Median(ratios):F2} ({ratios.Min():F2})");

    /// <summary>The mean and the sample's standard deviation.</summary>
    public static (double Mean, double Deviation) MeanAndDeviation(IReadOnlyCollection<double> values)
    {
        double mean = values.Average();
        return (mean, values.Count < 2 ? 0 : Math.Sqrt(values.Sum(value => (value - mean) * (value - mean)) / (values.Count - 1)));
    }
}
