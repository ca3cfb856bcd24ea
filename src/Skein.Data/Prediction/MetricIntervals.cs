using System.Runtime.InteropServices;
using Skein.Data.Preprocessing;

namespace Skein.Data.Prediction;

/// <summary>
/// Estimates a 95 % confidence interval for each metric of an <see cref="Evaluation"/> with the block jackknife (Künsch 1989): the metrics
/// are computed again without each block of rows, and their spread gives the standard error. A block holds whole groups or a period of
/// time if rows are dependent. Not thread-safe.
/// </summary>
/// <param name="target">What the model predicts.</param>
/// <param name="rows">The number of rows that will be added. Of very many, only a sample is kept.</param>
/// <param name="blocks">The result of <see cref="RowKeys.Blocks"/> for them.</param>
internal sealed class MetricIntervals(Target target, int rows, byte[]? blocks)
{
    private const int MostScores = 400_000, FewestRows = 1000;
    private const double Normal = 1.959964;

    private readonly int interval = 1 + (rows / Math.Max(FewestRows, MostScores / target.Width));
    // One group says nothing about the next, but its rows still give a lower bound of the uncertainty.
    private readonly byte[]? dependent = blocks?.Length == rows && blocks.Distinct().Count() > 1 ? blocks : null;
    private List<float> scores = [];
    private List<(double Truth, int Decision, int Block)> kept = [];

    /// <summary>The rows of a regression that were kept.</summary>
    public IEnumerable<(float Predicted, double Residual)> Residuals => scores.Zip(kept, static (score, row) => (score, row.Truth - score));

    /// <summary>Adds the rows of the other processes.</summary>
    public void Merge(ReadingGroup peers) => (scores, kept) = ([.. peers.Concat(scores.ToArray())], [.. peers.Concat(kept.ToArray())]);

    /// <summary>Adds rows, given by their indices, like <see cref="Evaluation.Add"/>. Every row must have a known target.</summary>
    public void Add(ReadOnlySpan<long> indices, ReadOnlySpan<float> predictions, ReadOnlySpan<double> truth)
    {
        for (int i = 0; i < indices.Length; i++)
        {
            ulong random = ValidationSplit.Mix((ulong)indices[i]);
            if ((random >> 32) % (ulong)interval != 0) continue;
            ReadOnlySpan<float> row = predictions.Slice(i * target.Width, target.Width);
            int block = dependent?[indices[i]] ?? (int)((rows <= RowKeys.UnitBlocks ? (ulong)indices[i] : random) % RowKeys.UnitBlocks);
            scores.AddRange(row);
            kept.Add((truth[i], target.IsClassification ? target.Decide(row) : 0, block));
        }
    }

    /// <summary>Returns the low and the high end for each of the metrics of all rows.</summary>
    public OrderedDictionary<string, double[]> Around(IReadOnlyDictionary<string, double> metrics)
    {
        int[] present = [.. kept.Select(static row => row.Block).Distinct().Order()];
        int[] scored = target.Labels.Count == 2 ? [target.PositiveClass] : [.. Enumerable.Range(0, target.Labels.Count)];
        (float[] Scores, int[] Rows)[] orders = Array.ConvertAll(scored, Ranked);
        Dictionary<string, double>[] without = Array.ConvertAll(
            present, block => target.IsClassification ? ClassMetrics(block, scored, orders) : NumberMetrics(block));
        double quantile = StudentQuantile(present.Length - 1);
        int units = dependent is null || present.Length == RowKeys.UnitBlocks ? kept.Count * interval : present.Length;
        var intervals = new OrderedDictionary<string, double[]>();
        foreach ((string name, double value) in metrics)
        {
            double[] values = [.. without.Select(one => one.GetValueOrDefault(name, double.NaN)).Where(double.IsFinite)];
            double variance = VarianceOf(values) / (dependent is null ? interval : 1);
            double margin = quantile * Math.Sqrt(variance), spread = value * (1 - value);
            intervals[name] = name switch
            {
                "rmse" or "mae" => Scaled(value, margin),
                "r2" => [.. Enumerable.Reverse(Scaled(1 - value, margin)).Select(static error => 1 - error)],
                // Without any error, or with all rows of a class in one block, only the number of rows tells the uncertainty.
                _ when variance < 1e-18 || spread < 1e-12 || values.Length < present.Length =>
                    Wilson(value, name == "accuracy" ? units : Math.Min(units, RarestClass()), Normal),
                "accuracy" or "f1" => Wilson(value, spread / variance, quantile),
                _ => [.. Scaled(value / (1 - value), margin / Math.Pow(1 - value, 2)).Select(static odds => odds / (1 + odds))],
            };
            intervals[name] = [Math.Min(value, intervals[name][0]), Math.Max(value, intervals[name][1])];
        }

        return intervals;
    }

    /// <summary>Returns intervals for any metrics that cannot be negative; null if there are fewer than two blocks.</summary>
    /// <param name="metrics">The metrics of all rows.</param>
    /// <param name="withoutEachBlock">The metrics without each block in turn.</param>
    /// <param name="shares">The names of the metrics that cannot exceed 1.</param>
    public static OrderedDictionary<string, double[]>? Jackknife(
        IReadOnlyDictionary<string, double> metrics, IReadOnlyList<IReadOnlyDictionary<string, double>> withoutEachBlock,
        params string[] shares)
    {
        if (withoutEachBlock.Count < 2) return null;
        var intervals = new OrderedDictionary<string, double[]>();
        foreach ((string name, double value) in metrics)
        {
            double[] values = [.. withoutEachBlock.Select(one => one.GetValueOrDefault(name, double.NaN)).Where(double.IsFinite)];
            double margin = StudentQuantile(values.Length - 1) * Math.Sqrt(VarianceOf(values));
            intervals[name] = [Math.Max(0, value - margin), shares.Contains(name) ? Math.Min(1, value + margin) : value + margin];
        }

        return intervals;
    }

    /// <summary>Returns the interval of a share of independent rows.</summary>
    public static double[] OfShare(double share, long rows) => Wilson(share, rows, Normal);

    private static double VarianceOf(double[] withoutEachBlock)
    {
        (double mean, int blocks) = (withoutEachBlock.DefaultIfEmpty().Average(), withoutEachBlock.Length);
        return withoutEachBlock.Sum(one => Math.Pow(one - mean, 2)) * Math.Max(0, blocks - 1) / Math.Max(1, blocks);
    }

    // Symmetric on the logarithmic scale, which keeps an error positive and allows for its skew.
    private static double[] Scaled(double value, double margin)
    {
        double factor = value > 0 ? Math.Exp(Math.Min(20, margin / value)) : 1;
        return [value / factor, value * factor];
    }

    private static double[] Wilson(double share, double trials, double quantile)
    {
        double added = quantile * quantile / Math.Max(1, trials);
        double center = share + (added / 2), margin = Math.Sqrt(Math.Max(0, added * share * (1 - share)) + (added * added / 4));
        return [Math.Max(0, (center - margin) / (1 + added)), Math.Min(1, (center + margin) / (1 + added))];
    }

    /// <summary>The 97.5 % quantile of Student's t distribution (Abramowitz and Stegun 26.7.5).</summary>
    private static double StudentQuantile(double degrees) => degrees switch
    {
        <= 1 => 12.706,
        2 => 4.303,
        _ => Normal + ((2.372272 + ((2.822499 + ((2.555850 + (1.589534 / degrees)) / degrees)) / degrees)) / degrees),
    };

    private int RarestClass() => interval * kept.CountBy(static row => row.Truth).Select(static one => one.Value).DefaultIfEmpty().Min();

    /// <summary>Returns the rows by their score for a class, highest first, with the negated scores.</summary>
    private (float[] Scores, int[] Rows) Ranked(int label)
    {
        int[] order = [.. Enumerable.Range(0, kept.Count)];
        float[] keys = Array.ConvertAll(order, row => -scores[(row * target.Width) + label]);
        Array.Sort(keys, order);
        return (keys, order);
    }

    private Dictionary<string, double> NumberMetrics(int skipped)
    {
        var residuals = default(Evaluation.Residuals);
        for (int row = 0; row < kept.Count; row++)
        {
            if (kept[row].Block != skipped) residuals.Add(scores[row], kept[row].Truth);
        }

        return new(residuals.Metrics());
    }

    // Not through Evaluation, which would hash and sort all scores again for each block.
    private Dictionary<string, double> ClassMetrics(int skipped, int[] scored, (float[] Scores, int[] Rows)[] orders)
    {
        double[] actual = new double[target.Width], predicted = new double[target.Width], right = new double[target.Width];
        foreach ((double truth, int decision, int block) in CollectionsMarshal.AsSpan(kept))
        {
            if (block == skipped) continue;
            actual[(int)truth]++;
            predicted[decision]++;
            if (decision == truth) right[decision]++;
        }

        double count = actual.Sum();
        (double Auc, double Precision)[] areas =
        [
            .. scored.Index().Where(one => actual[one.Item] > 0 && actual[one.Item] < count)
                .Select(one => Areas(orders[one.Index], one.Item, skipped)),
        ];
        return new()
        {
            ["accuracy"] = right.Sum() / count,
            ["auc"] = areas.Sum(static area => area.Auc) / areas.Length,
            ["average_precision"] = areas.Sum(static area => area.Precision) / areas.Length,
            ["f1"] = scored.Where(label => actual[label] + predicted[label] > 0)
                .Select(label => 2 * right[label] / (actual[label] + predicted[label])).DefaultIfEmpty(0).Average(),
        };
    }

    private (double Auc, double Precision) Areas((float[] Scores, int[] Rows) order, int label, int skipped)
    {
        double found = 0, wrong = 0, foundBefore = 0, wrongBefore = 0, auc = 0, precision = 0;
        ReadOnlySpan<(double Truth, int Decision, int Block)> all = CollectionsMarshal.AsSpan(kept);
        for (int i = 0; i < all.Length; i++)
        {
            (double truth, _, int block) = all[order.Rows[i]];
            if (block != skipped) (found, wrong) = truth == label ? (found + 1, wrong) : (found, wrong + 1);
            if (i + 1 < all.Length && order.Scores[i + 1] == order.Scores[i]) continue;
            auc += (wrong - wrongBefore) * (found + foundBefore) / 2;
            if (found > foundBefore) precision += (found - foundBefore) * found / (found + wrong);
            (foundBefore, wrongBefore) = (found, wrong);
        }

        return (auc / found / wrong, precision / found);
    }
}
