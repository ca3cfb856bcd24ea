using System.Globalization;

namespace Skein.Workloads.Anomalies;

/// <summary>
/// Counts the scores of normal rows in bins that are 0.8 % wide, and finds a threshold for them. Counts of several sites add up.
/// Not thread-safe.
/// </summary>
/// <remarks>
/// For a false-alarm rate F, a score is an outlier if it is at least 1 / √F times the median of the N held-out scores, and few of those
/// reach it: at most 3 + 3 F N, and never more than ten rows or 15%.
/// </remarks>
internal sealed class ScoreHistogram
{
    /// <summary>From this number of expected alarms, their own quantile is more precise than a fitted tail.</summary>
    public const int EnoughAlarms = 10;

    private const string BinPrefix = "score_bin_";
    private const int BinsPerUnit = 128, TailRows = 30, RowsPerTailRow = 5;
    private const double MinScore = 1e-3, GreatestScore = 1e9;

    // Limits the outliers among the held-out rows, and so the false alarms on data with a heavy tail.
    private const int OutliersPerAlarm = 3, ExtraOutliers = 3;
    private const double GreatestOutlierShare = 0.15;

    // By the negated bin, so that the highest scores come first.
    private readonly SortedDictionary<int, double> counts = [];

    /// <summary>Merges the results of <see cref="ToMetrics"/>, without its invalid entries.</summary>
    public ScoreHistogram(params IEnumerable<IReadOnlyDictionary<string, double>> shares)
    {
        foreach ((int bin, double rows) in ReadBins(shares).Where(static one => one.Count <= int.MaxValue)) Add(bin, rows);
    }

    /// <summary>Like <see cref="ToMetrics"/>, with <see cref="GroupCounts"/> for a federation.</summary>
    public static IReadOnlyDictionary<string, double> CountByGroup(List<float> scores, int[]? groups)
    {
        long[] counts = GroupCounts.CountPeaks(scores.ConvertAll(static score => (double)score), groups);
        return scores.Zip(counts).GroupBy(static row => BinOf(row.First))
            .ToDictionary(static bin => NameOf(bin.Key), static bin => (double)bin.Sum(static row => row.Second));
    }

    /// <summary>Merges the results of <see cref="CountByGroup"/>, and hides the scores that fewer than so many groups reach.</summary>
    public static ScoreHistogram OfGroups(IEnumerable<IReadOnlyDictionary<string, double>> shares, int minimumGroups)
    {
        (double, long)[] bins =
            [.. from one in ReadBins(shares) where one.Count < long.MaxValue select ((double)one.Bin, (long)one.Count)];
        var histogram = new ScoreHistogram();
        foreach ((double bin, long rows) in GroupCounts.HideTail(bins, minimumGroups)) histogram.Add((int)Math.Round(bin), rows);
        return histogram;
    }

    /// <summary>Every name that <see cref="ToMetrics"/> can return.</summary>
    public static string[] Names() => [.. Enumerable.Range(BinOf(0), BinOf(float.MaxValue) - BinOf(0) + 1).Select(NameOf)];

    public double Rows { get; private set; }

    public void Add(float score) => Add(BinOf(score), 1);

    public IReadOnlyDictionary<string, double> ToMetrics() => counts.ToDictionary(static bin => NameOf(-bin.Key), static bin => bin.Value);

    /// <summary>
    /// Returns the score that the given share of new rows reaches. It is the edge of a bin, so rows with equal scores raise too few
    /// alarms rather than too many. With few rows, the logarithms of the highest scores are fitted by an exponential tail (Weissman 1978,
    /// "Estimation of parameters and large quantiles based on the k largest observations").
    /// </summary>
    public float Threshold(double rate)
    {
        double alarms = rate * Rows, tail = Math.Min(TailRows, Rows / RowsPerTailRow), edge = EdgeBelow(alarms);
        if (alarms < EnoughAlarms && EdgeBelow(tail) is var start
            && counts.Where(bin => -bin.Key >= start).ToArray() is var above && above.Sum(static bin => bin.Value) is var rows
            && rows > alarms)
        {
            double slope = above.Sum(bin => (0.5 - bin.Key - start) * bin.Value) / rows;
            // A tail with gaps, such as those between rare categories, is not exponential.
            edge = Math.Clamp(
                start + (slope * Math.Log(rows / alarms)), EdgeBelow(2 * alarms), alarms >= 2 ? EdgeBelow(alarms / 2) : double.MaxValue);
        }

        return ScoreAt(edge);
    }

    /// <summary>
    /// Returns the score from which a row is an outlier: only a few rows reach it, and it is far above the median, which those rows cannot
    /// raise. The factor is 10 for a rate of 0.01, and grows for lower rates like the quantiles of a Pareto tail with index 2.
    /// </summary>
    public float OutlierLimit(double rate)
    {
        double maxOutliers = Math.Min(EnoughAlarms, ExtraOutliers + (OutliersPerAlarm * rate * Rows));
        maxOutliers = Math.Min(maxOutliers, GreatestOutlierShare * Rows);
        float rare = ReachedByAtMost(maxOutliers);
        float median = ReachedByAtMost(Rows / 2);
        return Math.Max(rare, (float)(median / Math.Sqrt(rate)));
    }

    /// <summary>Returns the lowest edge of a bin that at most so many rows reach; 0 if there are no more rows than that.</summary>
    public float ReachedByAtMost(double rows) => rows >= Rows ? 0 : ScoreAt(EdgeBelow(rows));

    /// <summary>Returns a bin's edge slightly below the score, so that the score reaches it despite another runtime's rounding.</summary>
    public static float ThresholdBelow(float score) => ScoreAt(BinOf(score) - 1);

    private static IEnumerable<(int Bin, double Count)> ReadBins(IEnumerable<IReadOnlyDictionary<string, double>> shares)
    {
        foreach ((string name, double count) in shares.SelectMany(static share => share))
        {
            if (name.StartsWith(BinPrefix, StringComparison.Ordinal) && count >= 1
                && short.TryParse(name.AsSpan(BinPrefix.Length), CultureInfo.InvariantCulture, out short bin))
            {
                yield return (bin, count);
            }
        }
    }

    private static float ScoreAt(double edge) => (float)Math.Clamp(Math.Exp(edge / BinsPerUnit), MinScore, GreatestScore);

    private static int BinOf(float score) => (int)Math.Floor(Math.Log(Math.Clamp(score, MinScore, GreatestScore)) * BinsPerUnit);

    private static string NameOf(int bin) => string.Create(CultureInfo.InvariantCulture, $"{BinPrefix}{bin}");

    private void Add(int bin, double rows)
    {
        counts[-bin] = counts.GetValueOrDefault(-bin) + rows;
        Rows += rows;
    }

    /// <summary>Returns the lowest bin from which upwards there are at most so many rows.</summary>
    private int EdgeBelow(double rows)
    {
        foreach ((int negated, double count) in counts)
        {
            if ((rows -= count) < 0) return 1 - negated;
        }

        return -counts.Keys.Last();
    }
}
