namespace Skein.Data.Images;

/// <summary>
/// Tests whether the ranks' images could be random samples of one set, as ranks that step independently need. Mixing them would send most
/// images a second time. The test sees the classes, and the brightness, contrast and tint that tell sites and cameras apart.
/// </summary>
/// <remarks>
/// Batch norm and lossy strategies need similar shares. If the shares differ harmfully, every worker reads all shards, with a note. The
/// strategy <c>auto</c> instead takes no local steps.
/// </remarks>
internal static class ShareComparison
{
    /// <summary>The difference between shares of similar size and classes.</summary>
    public const string Appearance = "brightness, contrast or color";

    // A rank with less of an equal share takes noisy steps, which count as much as the others'.
    private const double SmallestShare = 0.5;

    // A chi-squared statistic must exceed chance by so much for each image. A class of 1% that one of two ranks lacks reaches it.
    private const double SmallestEffect = 0.01;

    // Random shares fail one comparison with a probability below exp(-Rarity) (Laurent and Massart 2000).
    private const double Rarity = 7;

    private static readonly Func<ImageStatistics, double>[] Measures =
    [
        static image => AddUp(image.Sums),
        static image => image.Sums.Item1 - image.Sums.Item3,
        // The mean square over the squared mean, which grows with the contrast.
        static image => Math.Log(1 + AddUp(image.Squares)) - (2 * Math.Log(1 + AddUp(image.Sums))),
    ];

    /// <summary>Returns what the ranks' training images differ in; null if they are alike. Collective.</summary>
    /// <param name="local">The number of this rank's images in each class.</param>
    /// <param name="sample">Some images of all ranks, the same on each.</param>
    /// <param name="ranks">The owners.</param>
    public static string? FindDifference(long[] local, IReadOnlyList<ScannedImage> sample, ReadingGroup ranks)
    {
        if (ranks.Size == 1) return null;
        long[] sizes = ranks.Concat(local.Sum());
        if (sizes.Min() < SmallestShare * sizes.Average()) return "size";
        if (DifferInClasses(local, ranks)) return "their classes";
        return Array.Exists(Measures, measure => DifferInMeasure(sample, measure)) ? Appearance : null;
    }

    private static bool DifferInClasses(long[] local, ReadingGroup ranks)
    {
        long[] totals = [.. local];
        ranks.Sum(totals);
        double share = (double)local.Sum() / totals.Sum();
        double[] chiSquared = [0];
        foreach ((long count, long total) in local.Zip(totals))
        {
            if (total > 0) chiSquared[0] += Math.Pow(count - (share * total), 2) / (share * total);
        }

        ranks.Sum(chiSquared);
        return ExceedsChance(chiSquared[0], (ranks.Size - 1.0) * (totals.Length - 1), totals.Sum());
    }

    // The Kruskal-Wallis test, which a few black images cannot sway.
    private static bool DifferInMeasure(IReadOnlyList<ScannedImage> sample, Func<ImageStatistics, double> measure)
    {
        IEnumerable<ScannedImage> sorted = sample.OrderBy(image => (float)measure(image.Statistics)).ThenBy(static image => image.Hash);
        ILookup<int, int> places = sorted.Index().ToLookup(static entry => entry.Item.Entry.Owner, static entry => entry.Index);
        double middle = (sample.Count - 1) / 2.0;
        double variance = sample.Count * (sample.Count + 1.0) / 12;
        double chiSquared = places.Sum(ofRank => ofRank.Count() * Math.Pow(ofRank.Average() - middle, 2)) / variance;
        return ExceedsChance(chiSquared, places.Count - 1, sample.Count);
    }

    private static bool ExceedsChance(double chiSquared, double degreesOfFreedom, long images)
    {
        double byChance = 2 * (Math.Sqrt(degreesOfFreedom * Rarity) + Rarity);
        return chiSquared - degreesOfFreedom > Math.Max(byChance, SmallestEffect * images);
    }

    private static double AddUp((long Red, long Green, long Blue) values) => values.Red + values.Green + values.Blue;
}
