namespace Skein.Data.Preprocessing.Checks;

/// <summary>How much the targets of neighbouring rows differ, once the rows are sorted by a column.</summary>
/// <param name="Found">The number of neighbours with different classes, or the sum of their squared differences.</param>
/// <param name="ByChance">The same for rows in a random order.</param>
internal sealed record NeighborErrors(double Found, double ByChance)
{
    private const int FewestDisagreements = 10;

    /// <summary>Returns null if there are too few neighbours to tell.</summary>
    /// <param name="keys">The column's cells, as <see cref="CellKeys.ReadKey"/> gives them.</param>
    /// <param name="targets">The rows' targets.</param>
    /// <param name="isOrdered">Whether similar keys mean similar cells. Otherwise only rows with equal keys are neighbours.</param>
    /// <param name="hasClasses">Whether the targets are classes.</param>
    public static NeighborErrors? Measure(double[] keys, double[] targets, bool isOrdered, bool hasClasses)
    {
        int[] order = CellKeys.Order(keys);
        double errors = 0, pairs = 0;
        for (int at = 1; at < order.Length; at++)
        {
            if (!isOrdered && keys[order[at]] != keys[order[at - 1]]) continue;
            double difference = targets[order[at]] - targets[order[at - 1]];
            errors += hasClasses ? Math.Min(1, Math.Abs(difference)) : difference * difference;
            pairs++;
        }

        if (pairs < Math.Max(2 * FewestDisagreements, order.Length / 2)) return null;
        if (!hasClasses)
        {
            double mean = targets.Average();
            double variance = targets.Average(target => Math.Pow(target - mean, 2));
            return new(errors, pairs * 2 * variance);
        }

        double[] shares = [.. targets.CountBy(static label => label).Select(entry => (double)entry.Value / targets.Length)];
        double byChance = pairs * (1 - shares.Sum(static share => share * share));
        // Sorted by a perfect predictor, neighbours still differ once between any two classes.
        int unavoidable = isOrdered ? shares.Length - 1 : 0;
        return byChance < FewestDisagreements ? null : new(errors - unavoidable, byChance);
    }
}
