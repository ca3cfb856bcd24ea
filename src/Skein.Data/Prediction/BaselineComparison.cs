namespace Skein.Data.Prediction;

/// <summary>The test rows behind a <see cref="BaselineComparison"/>.</summary>
internal enum ComparedRows
{
    /// <summary>All of them, since none repeats the training data.</summary>
    All,

    /// <summary>Only those that do not repeat the training data.</summary>
    Unseen,

    /// <summary>Rows that repeat the training data, since there are no others.</summary>
    Seen,
}

/// <summary>The metrics of a model and of its baseline on the same rows.</summary>
/// <param name="Model">The model's metrics.</param>
/// <param name="Baseline">The baseline's metrics.</param>
/// <param name="Weight">The rows' total weight. Only the jackknife of an error reads it.</param>
internal readonly record struct PairedMetrics(
    IReadOnlyDictionary<string, double> Model, IReadOnlyDictionary<string, double> Baseline, double Weight = 1);

/// <summary>A model and its baseline, by the one metric that decides whether the model is better. Immutable.</summary>
/// <remarks>
/// The interval is that of the difference, so rows that are hard for both hardly widen it. It is wider than Student's wherever that is
/// known to claim too many wins: with few rows of a class, with heavy tails, and with blocks of time that resemble their neighbors.
/// </remarks>
/// <param name="Metric">The name of the metric: an error, or a share from 0 to 1.</param>
/// <param name="Model">The model's value.</param>
/// <param name="Baseline">The baseline's value.</param>
internal sealed record BaselineComparison(string Metric, double Model, double Baseline)
{
    // If one class has more than this share of the rows, accuracy rewards ignoring the others.
    private const double DominantShare = 0.8;

    // A sample understates a heavy tail, so this is about three times the term of Johnson's modified t-test (1978).
    private const double SkewAllowance = 5;

    // A few blocks understate their autocorrelation too, so this is twice the weight of the first lag in a long-run variance.
    private const double LagAllowance = 4;

    // One block in so many may be capped.
    private const int CappedPart = 5;

    /// <summary>The amount by which the model is better; negative if it is worse.</summary>
    public double Gain => IsError ? Baseline - Model : Model - Baseline;

    /// <summary>The ends of the gain's confidence interval of at least 95 %; null if the rows give none.</summary>
    public (double Low, double High)? Interval { get; private init; }

    public ComparedRows Rows { get; init; }

    private bool IsError => Metric is "rmse" or "mae" or "loss";

    /// <summary>Compares by a metric, or else by the first, without an interval. Returns null if a value is undefined.</summary>
    public static BaselineComparison? Of(PairedMetrics metrics, string? metric = null)
    {
        metric ??= metrics.Model.Keys.FirstOrDefault("");
        double model = metrics.Model.GetValueOrDefault(metric, double.NaN);
        double baseline = metrics.Baseline.GetValueOrDefault(metric, double.NaN);
        return double.IsNaN(model) || double.IsNaN(baseline) ? null : new(metric, model, baseline);
    }

    /// <summary>
    /// Compares a regression by <c>rmse</c>, two classes by <c>auc</c>, and more by <c>accuracy</c>. If one class has over 80% of the rows,
    /// it uses <c>average_precision</c> for a rare positive class, and <c>f1</c> for more than two classes.
    /// </summary>
    public static BaselineComparison? Of(PairedMetrics metrics, Evaluation evaluation) =>
        Of(metrics, ChooseClassMetric(evaluation)) ?? Of(metrics);

    /// <summary>Adds the interval of a paired block jackknife, unless the blocks are too few or one is indispensable.</summary>
    public BaselineComparison WithJackknife(JackknifeBlocks blocks)
    {
        double[] gains = [.. blocks.WithoutEach.Select(MeasureGain)];
        if (gains.Length < 2 || !Array.TrueForAll(gains, double.IsFinite)) return this;
        (double low, double high) = IsError ? BoundError(gains, blocks) : BoundShare(gains, blocks);
        return double.IsFinite(high - low) ? this with { Interval = (low, high) } : this;
    }

    /// <summary>Adds an interval from separate intervals of two shares. It holds however the two are correlated.</summary>
    public BaselineComparison WithSeparateIntervals(double[] ofModel, double[] ofBaseline) =>
        this with { Interval = (ofModel[0] - ofBaseline[1], ofModel[1] - ofBaseline[0]) };

    private static string? ChooseClassMetric(Evaluation evaluation)
    {
        Target target = evaluation.Target;
        if (!target.IsClassification || evaluation.Rows == 0) return null;
        (int commonest, long rows) = evaluation.RowsByClass().MaxBy(static label => label.Value);
        bool isDominant = rows > DominantShare * evaluation.Rows;
        if (target.Width > 2) return isDominant ? "f1" : "accuracy";
        return isDominant && commonest != target.PositiveClass ? "average_precision" : "auc";
    }

    private static double EstimateVariance(double[] withoutEach, JackknifeBlocks blocks)
    {
        double variance = MetricIntervals.VarianceOf(withoutEach) / blocks.Sampling;
        if (!blocks.AreConsecutive) return variance;

        // The autocorrelation of n independent values is -1 / n on average.
        double[] deviations = Normalize(withoutEach);
        double correlation = deviations.Zip(deviations.Skip(1), static (one, next) => one * next).Sum() + (1.0 / deviations.Length);
        return variance * (1 + (LagAllowance * Math.Max(blocks.MinAutocorrelation, correlation)));
    }

    /// <summary>Returns the deviations from the mean, scaled so that their squares add up to 1.</summary>
    private static double[] Normalize(double[] values)
    {
        double mean = values.Average();
        double norm = Math.Sqrt(values.Sum(value => Math.Pow(value - mean, 2)));
        return Array.ConvertAll(values, value => norm > 0 ? (value - mean) / norm : 0);
    }

    // One huge gain would inflate the variance and hide all others. Capping only lowers the mean, so a bound of the capped mean holds too.
    private static double BoundHeavyTailedMean(double[] values, double[] shares, JackknifeBlocks blocks)
    {
        double cap = values.OrderDescending().ElementAt(values.Length / CappedPart);
        double[] capped = Array.ConvertAll(values, value => Math.Min(value, cap));
        return Math.Max(BoundMean(values, shares, blocks), BoundMean(capped, shares, blocks));
    }

    /// <summary>Returns the low end of the interval of a weighted mean. Values with a long lower tail lower it further.</summary>
    private static double BoundMean(double[] values, double[] shares, JackknifeBlocks blocks)
    {
        double mean = values.Zip(shares, static (value, share) => value * share).Sum();
        double[] withoutEach = [.. values.Zip(shares, (value, share) => (mean - (value * share)) / (1 - share))];
        // Leaving out a low value raises the mean.
        double lowerTail = Math.Max(0, Normalize(withoutEach).Sum(static deviation => Math.Pow(deviation, 3)));
        double quantile = MetricIntervals.StudentQuantile(values.Length - 1) + (SkewAllowance * lowerTail);
        return mean - (quantile * Math.Sqrt(EstimateVariance(withoutEach, blocks)));
    }

    private double MeasureGain(PairedMetrics metrics)
    {
        if (Of(metrics, Metric) is not { } part) return double.NaN;
        // An outlier adds the same to both mean squares, but would shrink the difference of their roots.
        return Metric == "rmse" ? part.Gain * (part.Model + part.Baseline) / (Model + Baseline) : part.Gain;
    }

    // An error is a mean over rows, so the gain within each block follows from that of the others.
    private (double, double) BoundError(double[] withoutEach, JackknifeBlocks blocks)
    {
        double total = blocks.WithoutEach.Sum(static others => others.Weight) / (withoutEach.Length - 1);
        double[] shares = [.. blocks.WithoutEach.Select(others => 1 - (others.Weight / total))];
        double[] gains = [.. withoutEach.Zip(shares, (ofOthers, share) => (Gain - (ofOthers * (1 - share))) / share)];
        double[] losses = Array.ConvertAll(gains, static gain => -gain);
        return (BoundHeavyTailedMean(gains, shares, blocks), -BoundHeavyTailedMean(losses, shares, blocks));
    }

    // A few rows may all favor the model by chance, so one imagined row favors each side (Bonett and Price 2012).
    private (double, double) BoundShare(double[] withoutEach, JackknifeBlocks blocks)
    {
        double variance = EstimateVariance(withoutEach, blocks);
        bool isRanking = Metric is "auc" or "average_precision";
        double rows = (isRanking ? blocks.RowsOfRarestClass : blocks.Rows) / blocks.MeasureDesignEffect();
        // A ranking by chance is halfway between the best and the worst.
        double ofRow = (isRanking ? 0.5 : 1) / rows;
        double degrees = Math.Min(blocks.WithoutEach.Count, Math.Round(rows)) - 1;
        double margin = MetricIntervals.StudentQuantile(degrees) * Math.Sqrt(variance + (2 * ofRow * ofRow));
        return (Math.Max(-1, Gain - margin), Math.Min(1, Gain + margin));
    }
}

/// <summary>The test rows in blocks that are independent of each other, or nearly so.</summary>
/// <param name="WithoutEach">The metrics without each block in turn.</param>
/// <param name="Rows">The number of rows, images or users in all blocks.</param>
internal sealed record JackknifeBlocks(IReadOnlyList<PairedMetrics> WithoutEach, long Rows)
{
    /// <summary>For a classifier, the number of rows of the rarest class that has any.</summary>
    public long RowsOfRarestClass { get; init; }

    /// <summary>Whether the blocks follow each other in time.</summary>
    public bool AreConsecutive { get; init; }

    /// <summary>The correlation that consecutive blocks are known to have, even if they are too few to show it.</summary>
    public double MinAutocorrelation { get; init; }

    /// <summary>The blocks hold one in so many independent rows.</summary>
    public int Sampling { get; init; } = 1;

    /// <summary>Returns how many of a classifier's rows count as one, because a group's rows tend to share a class (Kish 1965).</summary>
    public double MeasureDesignEffect()
    {
        // The baseline's accuracy is the share of one class.
        double[] shares = [.. WithoutEach.Select(static part => part.Baseline.GetValueOrDefault("accuracy"))];
        double share = shares.Average();
        double ofIndependentRows = share * (1 - share) / Rows;
        double effect = ofIndependentRows > 0 ? MetricIntervals.VarianceOf(shares) / Sampling / ofIndependentRows : 1;
        return Math.Max(1, Math.Min(effect, (double)Rows / shares.Length));
    }
}
