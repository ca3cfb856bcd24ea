namespace Skein.Workloads.Forecasting;

/// <summary>
/// An analysis of variance: whether groups of errors have different means within their strata. The sums are integers, so they do not depend
/// on the division of the errors among ranks.
/// </summary>
internal sealed class GroupedErrors(int strata, int groups)
{
    private const double LargestError = 6, Resolution = 256;
    private const int FewestDegrees = 4;

    // Of the variance. With millions of errors, even a useless difference is significant.
    private const double MinShare = 0.001;

    // Sets the threshold, which an unrelated column exceeds in any of its tests about once in 500 times.
    private const double Strictness = 60;

    private const int CountField = 0, SumField = 1, SquaresField = 2, Fields = 3;

    private long[] cells = new long[strata * groups * Fields];

    /// <summary>Adds the errors of all other ranks to tests of the same size. Collective.</summary>
    public static void Merge(GroupedErrors[] tests, ReadingGroup peers)
    {
        long[] all = [.. tests.SelectMany(static test => test.cells)];
        peers.Sum(all);
        foreach ((GroupedErrors test, long[] merged) in tests.Zip(all.Chunk(all.Length / tests.Length))) test.cells = merged;
    }

    /// <summary>Adds an error in units of the usual one, unless it is NaN or its group is negative.</summary>
    public void Add(int stratum, int group, double error)
    {
        if (group < 0 || double.IsNaN(error)) return;
        long rounded = (long)(Resolution * Math.Clamp(error, -LargestError, LargestError));
        int cell = ((stratum * groups) + group) * Fields;
        cells[cell + CountField]++;
        cells[cell + SumField] += rounded;
        cells[cell + SquaresField] += rounded * rounded;
    }

    /// <summary>Returns whether the F-test is significant, as one of so many tests.</summary>
    public bool HaveDifferentMeans(int tests)
    {
        double between = 0, within = 0, betweenDegrees = 0, withinDegrees = 0;
        foreach (long[] stratum in cells.Chunk(groups * Fields))
        {
            long[][] compared = PoolSingles([.. stratum.Chunk(Fields)]);
            if (compared is []) continue;
            double count = compared.Sum(static cell => cell[CountField]);
            double sum = compared.Sum(static cell => cell[SumField]);
            double explained = compared.Sum(static cell => (double)cell[SumField] * cell[SumField] / cell[CountField]);
            between += explained - (sum * sum / count);
            within += compared.Sum(static cell => cell[SquaresField]) - explained;
            betweenDegrees += compared.Length - 1;
            withinDegrees += count - compared.Length;
        }

        if (betweenDegrees == 0 || withinDegrees < FewestDegrees) return false;
        double byChance = betweenDegrees * Math.Max(within, 1) / withinDegrees;
        if (between - byChance < MinShare * (between + within)) return false;
        return ToNormalScore(between / byChance, betweenDegrees, withinDegrees) > Math.Sqrt(2 * Math.Log(Strictness * tests));
    }

    // Apart, the values that occur once would explain any outlier. Together they can still mark events, such as one year's holidays.
    private static long[][] PoolSingles(long[][] stratum)
    {
        long[][] singles = Array.FindAll(stratum, static cell => cell[CountField] == 1);
        long[][] repeated = Array.FindAll(stratum, static cell => cell[CountField] > 1);
        if (singles is []) return repeated;
        long[] pooled = [.. Enumerable.Range(0, Fields).Select(field => singles.Sum(cell => cell[field]))];
        return [.. repeated, pooled];
    }

    // The cube root of an F statistic is nearly normal (Paulson 1942).
    private static double ToNormalScore(double ratio, double betweenDegrees, double withinDegrees)
    {
        double root = Math.Cbrt(ratio);
        double between = 2 / (9 * betweenDegrees);
        double within = 2 / (9 * withinDegrees);
        return (((1 - within) * root) - (1 - between)) / Math.Sqrt(between + (within * root * root));
    }
}
