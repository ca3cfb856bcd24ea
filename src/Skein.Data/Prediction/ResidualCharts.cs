using Skein.Core.Numerics;

namespace Skein.Data.Prediction;

/// <summary>The residuals of a regression (true value minus prediction), from up to 10,000 random rows.</summary>
/// <param name="ByPrediction">Up to 20 groups of equally many rows, by ascending prediction.</param>
/// <param name="Limit">The size that 99% of the residuals do not exceed.</param>
/// <param name="Histogram">
/// The number of rows in equal bins from minus to plus <paramref name="Limit"/>. The outer bins also count the rows beyond that range.
/// </param>
public sealed record ResidualCharts(IReadOnlyList<ResidualGroup> ByPrediction, double Limit, IReadOnlyList<int> Histogram)
{
    private const int MaxRows = 10_000, MaxGroups = 20, FewestGroupRows = 20, Bins = 21;

    /// <summary>Returns the charts of an evaluation; null for classes, or if it has kept no rows.</summary>
    internal static ResidualCharts? Of(Evaluation evaluation) =>
        evaluation is { Target.IsClassification: false, Intervals: { } kept } ? Of(kept.Residuals) : null;

    /// <summary>Returns the charts of some rows; null if there are none.</summary>
    internal static ResidualCharts? Of(IEnumerable<(float Predicted, double Residual)> all)
    {
        (float Predicted, double Residual)[] rows = [.. all.Where(static row => float.IsFinite(row.Predicted))];
        if (rows.Length > MaxRows) new SplitMix64(0, 0).Shuffle(rows.AsSpan());
        rows = [.. rows.Take(MaxRows).OrderBy(static row => row.Predicted)];
        if (rows.Length == 0) return null;
        int groups = Math.Clamp(rows.Length / FewestGroupRows, 1, MaxGroups);
        double limit = Quantile([.. rows.Select(static row => Math.Abs(row.Residual)).Order()], 0.99);
        var histogram = new int[Bins];
        foreach ((_, double residual) in rows)
        {
            histogram[limit > 0 ? (int)Math.Clamp(((residual / limit) + 1) / 2 * Bins, 0, Bins - 1) : Bins / 2]++;
        }

        return new([.. Enumerable.Range(0, groups).Select(GroupAt)], limit, histogram);

        ResidualGroup GroupAt(int group)
        {
            (float Predicted, double Residual)[] own = rows[(group * rows.Length / groups)..((group + 1) * rows.Length / groups)];
            double[] residuals = [.. own.Select(static row => row.Residual).Order()];
            return new(own[own.Length / 2].Predicted, Quantile(residuals, 0.1), Quantile(residuals, 0.5), Quantile(residuals, 0.9));
        }
    }

    private static double Quantile(double[] sorted, double share)
    {
        double place = share * (sorted.Length - 1);
        return double.Lerp(sorted[(int)place], sorted[(int)Math.Ceiling(place)], place % 1);
    }
}

/// <summary>The residuals of rows with similar predictions.</summary>
/// <param name="Prediction">The median prediction of the rows in this group.</param>
/// <param name="Low">The 10th percentile of the residuals.</param>
/// <param name="Median">The median residual.</param>
/// <param name="High">The 90th percentile of the residuals.</param>
public sealed record ResidualGroup(float Prediction, double Low, double Median, double High);
