namespace Skein.Data.Preprocessing.Encoders;

/// <summary>Finds the few values that hold most of a column's variance, and do not continue the tail of the others.</summary>
/// <remarks>
/// Order the values by their distance d from the middle, the farthest first. In a Pareto tail, the spacings k log(d[k] / d[k + 1]) are
/// exponential with one mean, which is Hill's estimator. Outliers raise the mean of the first spacings together, so they cannot hide each
/// other, and a heavy tail raises all of them.
/// </remarks>
internal static class Outliers
{
    /// <summary>More rows than these may be a real group, unless a wide gap sets them apart.</summary>
    public const int MaxRows = 20;

    private const int FewestSpacings = 10, MaxSpacings = 2 * MaxRows;
    private const double MinLogLikelihoodRatio = 4, MinShareOfVariance = 0.75, HarmlessGrowth = 1.1;

    /// <summary>Returns the range of the other values, and the number of rows outside it; null if there are no outliers.</summary>
    public static (float Low, float High, long Outside)? FindBulk(NumberSketch values)
    {
        (float Low, float High, long Outside)? byGap = values.FindBulk(TargetStatistics.ExtremeGap);
        (float Value, long Count)[] buckets = values.Buckets();
        (float Low, float High, long Outside)? byTail = TestTail(buckets, values.Count);
        bool prefersTail = byGap is null || byTail?.Outside > byGap.Value.Outside;
        if ((prefersTail ? byTail : byGap) is not { } bulk) return null;

        // Placeholders such as 555555555 dwarf other outliers. Too many would not be clamped at all.
        buckets = Array.FindAll(buckets, bucket => bucket.Value >= bulk.Low && bucket.Value <= bulk.High);
        if (TestTail(buckets, values.Count - bulk.Outside) is not { } inner) return bulk;
        long outside = bulk.Outside + inner.Outside;
        return TargetStatistics.AreFew(outside, values.Count) ? (inner.Low, inner.High, outside) : bulk;
    }

    private static (float Low, float High, long Outside)? TestTail((float Value, long Count)[] buckets, long rows)
    {
        var spacings = new double[Math.Min(MaxSpacings, buckets.Length / 3)];
        if (spacings.Length < FewestSpacings) return null;
        double middle = buckets[buckets.Length / 2].Value;
        buckets = [.. buckets.OrderByDescending(Distance)];
        for (int at = 0; at < spacings.Length; at++) spacings[at] = (at + 1) * Math.Log(Distance(buckets[at]) / Distance(buckets[at + 1]));

        long maxRows = Math.Clamp(rows / 200, 3, MaxRows);
        int candidates = 0;
        for (long taken = buckets[0].Count; taken <= maxRows && candidates < spacings.Length / 2; taken += buckets[candidates].Count)
        {
            candidates++;
        }

        int count = FindChange(spacings, candidates);
        // The change can fall a little late, among ordinary values that hardly add to the variance.
        while (count > 0 && SumSquares(buckets[(count - 1)..]) < HarmlessGrowth * SumSquares(buckets[count..])) count--;
        (float Value, long Count)[] bulk = buckets[count..];
        if (SumSquares(bulk) > (1 - MinShareOfVariance) * SumSquares(buckets)) return null;
        return (bulk.Min().Value, bulk.Max().Value, buckets.Take(count).Sum(static bucket => bucket.Count));

        double Distance((float Value, long Count) bucket) => Math.Abs(bucket.Value - middle);
    }

    /// <summary>Returns the number of leading spacings whose mean is significantly larger than that of the others, or 0.</summary>
    private static int FindChange(double[] spacings, int max)
    {
        int best = 0;
        double bestRatio = MinLogLikelihoodRatio, mean = spacings.Average();
        for (int count = 1; count <= max; count++)
        {
            double before = spacings.Take(count).Average(), after = spacings.Skip(count).Average();
            double ratio = (count * Math.Log(mean / before)) + ((spacings.Length - count) * Math.Log(mean / after));
            if (before <= after || ratio <= bestRatio) continue;
            best = count;
            bestRatio = ratio;
        }

        return best;
    }

    private static double SumSquares((float Value, long Count)[] buckets)
    {
        double mean = buckets.Sum(static bucket => (double)bucket.Value * bucket.Count) / buckets.Sum(static bucket => bucket.Count);
        return buckets.Sum(bucket => Math.Pow(bucket.Value - mean, 2) * bucket.Count);
    }
}
