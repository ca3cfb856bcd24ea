namespace Skein.Data.Preprocessing.Checks;

/// <summary>Estimates the share of a target's variance that lies between sets of rows (one-way analysis of variance).</summary>
/// <param name="targets">The rows' classes or numbers.</param>
/// <param name="areClasses">Whether they are classes, which count as one-hot vectors.</param>
internal sealed class ExplainedVariance(double[] targets, bool areClasses)
{
    // Ranks keep a few extreme numbers from deciding.
    private readonly double[] values = areClasses ? targets : Rank(targets);

    /// <summary>Returns the share, or 0 unless it exceeds five standard errors.</summary>
    public double Between(IEnumerable<int[]> setsOfRows)
    {
        const double StandardErrors = 5;
        int[][] sets = [.. setsOfRows.Where(static set => set.Length > 1)];
        if (sets.Length < SplitSuspect.FewestGroups) return 0;
        int[] members = [.. sets.SelectMany(static set => set)];
        double total = SumSquares(members);
        // A few rows of a rare class can meet in one group by chance.
        if (total <= (areClasses ? 2 * SplitSuspect.FewestGroups : 0)) return 0;

        double count = members.Length;
        double within = sets.Sum(SumSquares) / (count - sets.Length);
        double share = 1 - (within / (total / (count - 1)));
        double standardError = Math.Sqrt(2.0 * (sets.Length - 1) / (count - sets.Length) / (count - 1));
        return share >= StandardErrors * standardError ? share : 0;
    }

    /// <summary>
    /// Estimates the same share from the differences between consecutive sets alone. It is near 0 if the target changes smoothly along
    /// them. The standard error comes from the differences themselves, so a few steps or special values are never significant.
    /// </summary>
    public (double Share, double StandardErrors) BetweenNeighbors(IEnumerable<int[]> orderedSets)
    {
        // Beyond this, a pair's precision hardly grows, and frequent values would decide alone.
        const double LargestWeight = 10;
        int[][] sets = [.. orderedSets.Where(static set => set.Length > 1)];
        double[] within = Array.ConvertAll(sets, SumSquares);
        double sum = 0, squares = 0, weights = 0;
        for (int at = 1; at < sets.Length; at++)
        {
            double precision = 1 / ((1.0 / sets[at - 1].Length) + (1.0 / sets[at].Length));
            double squaredDifference = (SumSquares([.. sets[at - 1], .. sets[at]]) - within[at - 1] - within[at]) / precision;
            double weight = Math.Min(precision, LargestWeight);
            double excess = weight * (squaredDifference - VarianceOfMean(at - 1) - VarianceOfMean(at)) / 2;
            sum += excess;
            squares += excess * excess;
            weights += weight;
        }

        if (sum <= 0) return (0, 0);
        int[] members = [.. sets.SelectMany(static set => set)];
        return (sum / weights / (SumSquares(members) / (members.Length - 1)), sum / Math.Sqrt(squares));

        double VarianceOfMean(int set) => within[set] / (sets[set].Length - 1) / sets[set].Length;
    }

    private static double[] Rank(double[] numbers)
    {
        double[] sorted = [.. numbers.Order()];
        return Array.ConvertAll(numbers, number => (double)Array.BinarySearch(sorted, number));
    }

    /// <summary>Returns the sum of squared deviations from the mean.</summary>
    private double SumSquares(int[] rows)
    {
        if (areClasses) return rows.Length - (rows.CountBy(row => values[row]).Sum(static one => Math.Pow(one.Value, 2)) / rows.Length);
        double mean = rows.Average(row => values[row]);
        return rows.Sum(row => Math.Pow(values[row] - mean, 2));
    }
}
