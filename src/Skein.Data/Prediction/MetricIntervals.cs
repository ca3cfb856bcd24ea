using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Data.Preprocessing;

namespace Skein.Data.Prediction;

/// <summary>
/// Estimates a 95 % confidence interval for each metric of an <see cref="Evaluation"/> with the block jackknife (Künsch 1989): the metrics
/// are computed again without each block of rows, and their spread gives the standard error. A block holds whole groups or a period of
/// time if rows are dependent. Not thread-safe.
/// </summary>
/// <param name="target">What the model predicts.</param>
/// <param name="rows">The number of rows that all processes will add. Of very many, only a sample is kept.</param>
/// <param name="blocks">The result of <see cref="RowKeys.Blocks"/> for them.</param>
/// <param name="owners">The processes that each have consecutive ones of the blocks, which makes this collective; or null.</param>
internal sealed class MetricIntervals(Target target, int rows, byte[]? blocks, ReadingGroup? owners = null)
{
    private const int MaxScores = 400_000, FewestRows = 1000;
    private const int WeightField = 0, ModelField = 1, BaselineField = 2, ErrorFields = 3;
    private const double Normal = 1.959964;

    private readonly int interval = 1 + (rows / Math.Max(FewestRows, MaxScores / target.Width));
    private readonly byte[]? dependent = AreUsable(blocks ?? [], rows, owners ?? ReadingGroup.Alone) ? blocks : null;
    private readonly long firstRow = owners?.Starts(blocks?.Length ?? 0)[owners.Rank] ?? 0;

    // For each block of a regression, the weight and the squared errors of all rows, because a sample could miss the outlier that decides.
    private readonly double[] errors = new double[target.IsClassification ? 0 : RowKeys.UnitBlocks * ErrorFields];
    private List<float> scores = [];
    private Dictionary<string, double>[]? withoutEachBlock;
    private List<(double Truth, int Decision, int Block, double Weight)> kept = [];

    /// <summary>Whether the blocks are periods of time.</summary>
    public bool IsByTime { get; init; }

    /// <summary>The rows of a regression that were kept.</summary>
    public IEnumerable<(float Predicted, double Residual)> Residuals => scores.Zip(kept, static (score, row) => (score, row.Truth - score));

    private int Sampling => dependent is null ? interval : 1;

    /// <summary>Returns the share of a regression's squared error that whole periods have in common; 0 without periods.</summary>
    public double MeasureDrift()
    {
        if (!IsByTime || dependent is null) return 0;
        ILookup<int, double> periods = Residuals.Index().ToLookup(row => kept[row.Index].Block, static row => row.Item.Residual);
        double all = periods.Sum(static period => period.Sum(static residual => residual * residual));
        if (all == 0 || kept.Count <= periods.Count) return 0;
        double shared = periods.Sum(static period => period.Count() * Math.Pow(period.Average(), 2));
        // Independent errors add the variance to each period's sum on average, and seldom twice as much to all.
        double ofChance = 2 * periods.Count * (all - shared) / (kept.Count - periods.Count);
        return Math.Max(0, shared - ofChance) / all;
    }

    /// <summary>Adds the rows of the other processes.</summary>
    public void Merge(ReadingGroup peers)
    {
        scores = [.. peers.Concat(scores.ToArray())];
        kept = [.. peers.Concat(kept.ToArray())];
        if (!target.IsClassification) peers.Sum(errors);
    }

    /// <summary>Adds rows, given by their indices, like an <see cref="Evaluation"/>. Every row must have a target.</summary>
    public void Add(
        ReadOnlySpan<long> indices, ReadOnlySpan<float> predictions, ReadOnlySpan<double> truth, double[]? weights = null,
        int[]? decisions = null)
    {
        for (int i = 0; i < indices.Length; i++)
        {
            ulong random = ValidationSplit.Mix((ulong)indices[i]);
            if (weights?[i] == 0) continue;
            ReadOnlySpan<float> row = predictions.Slice(i * target.Width, target.Width);
            int block = FindDependentBlock(indices[i], truth[i], random)
                ?? (int)((rows <= RowKeys.UnitBlocks ? (ulong)indices[i] : random) % RowKeys.UnitBlocks);
            if (!target.IsClassification) AddErrors(block, row[0], truth[i], weights?[i] ?? 1);
            if ((random >> 32) % (ulong)interval != 0) continue;
            scores.AddRange(row);
            kept.Add((truth[i], target.IsClassification ? decisions?[i] ?? target.Decide(row) : 0, block, weights?[i] ?? 1));
        }
    }

    /// <summary>Returns the low and the high end for each of the metrics of all rows.</summary>
    public OrderedDictionary<string, double[]> Around(IReadOnlyDictionary<string, double> metrics)
    {
        Dictionary<string, double>[] without = MeasureWithoutEachBlock();
        int units = dependent is null || without.Length == RowKeys.UnitBlocks ? kept.Count * interval : without.Length;
        return Around(metrics, without, units, target.IsClassification ? RarestClass() : 0, Sampling);
    }

    /// <summary>Returns the blocks on which the model is compared with the baseline of <see cref="Evaluation.BaselineMetrics"/>.</summary>
    public JackknifeBlocks PairWithBaseline()
    {
        if (!target.IsClassification) return new(PairErrors(), kept.Count * interval) { AreConsecutive = IsByTime };
        PairedMetrics[] pairs =
            [.. MeasureWithoutEachBlock().Zip(MeasureMajority(), static (model, baseline) => new PairedMetrics(model, baseline))];
        return new(pairs, kept.Count * interval) { RowsOfRarestClass = RarestClass(), AreConsecutive = IsByTime, Sampling = Sampling };
    }

    /// <summary>Returns the intervals of an <see cref="Evaluation"/>'s metrics.</summary>
    /// <param name="metrics">The metrics of all rows.</param>
    /// <param name="without">The metrics without each block in turn.</param>
    /// <param name="units">The number of independent rows or groups.</param>
    /// <param name="rarest">The number of rows of the rarest class.</param>
    /// <param name="sampling">The blocks hold one in so many independent rows.</param>
    public static OrderedDictionary<string, double[]> Around(
        IReadOnlyDictionary<string, double> metrics, IReadOnlyList<IReadOnlyDictionary<string, double>> without, double units,
        double rarest, int sampling = 1)
    {
        double quantile = StudentQuantile(without.Count - 1);
        var intervals = new OrderedDictionary<string, double[]>();
        foreach ((string name, double value) in metrics)
        {
            double[] values = [.. without.Select(one => one.GetValueOrDefault(name, double.NaN)).Where(double.IsFinite)];
            double variance = VarianceOf(values) / sampling;
            double margin = quantile * Math.Sqrt(variance), spread = value * (1 - value);
            intervals[name] = name switch
            {
                "rmse" or "mae" => Scaled(value, margin),
                "r2" => [.. Enumerable.Reverse(Scaled(1 - value, margin)).Select(static error => 1 - error)],
                // Without any error, or with all rows of a class in one block, only the number of rows tells the uncertainty.
                _ when variance < 1e-18 || spread < 1e-12 || values.Length < without.Count =>
                    Wilson(value, name == "accuracy" ? units : Math.Min(units, rarest), Normal),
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

    /// <summary>Returns the jackknife's variance of a value.</summary>
    public static double VarianceOf(double[] withoutEachBlock)
    {
        (double mean, int blocks) = (withoutEachBlock.DefaultIfEmpty().Average(), withoutEachBlock.Length);
        return withoutEachBlock.Sum(one => Math.Pow(one - mean, 2)) * Math.Max(0, blocks - 1) / Math.Max(1, blocks);
    }

    /// <summary>The 97.5 % quantile of Student's t distribution (Abramowitz and Stegun 26.7.5).</summary>
    public static double StudentQuantile(double degrees) => degrees switch
    {
        <= 1 => 12.706,
        2 => 4.303,
        _ => Normal + ((2.372272 + ((2.822499 + ((2.555850 + (1.589534 / degrees)) / degrees)) / degrees)) / degrees),
    };

    // One group says nothing about the next, but its rows still give a lower bound of the uncertainty.
    private static bool AreUsable(byte[] blocks, int rows, ReadingGroup owners) =>
        owners.Starts(blocks.Length)[^1] == rows && owners.Concat(blocks.Distinct().ToArray()).Distinct().Count() > 1;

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

    // A row with an unknown label has no key, so it joins the block of a random row.
    private int? FindDependentBlock(long index, double truth, ulong random)
    {
        if (dependent is null) return null;
        if (!target.IsClassification || truth >= 0) return dependent[index - firstRow];
        return dependent.Length == 0 ? 0 : dependent[random % (ulong)dependent.Length];
    }

    // Unknown labels are counted after the classes.
    private int SlotOf(double truth) => truth < 0 ? target.Width : (int)truth;

    private int RarestClass() => interval * kept.Where(static row => row.Truth >= 0)
        .CountBy(static row => row.Truth).Select(static one => one.Value).DefaultIfEmpty().Min();

    private int[] ListBlocks() => [.. kept.Select(static row => row.Block).Distinct().Order()];

    private Dictionary<string, double>[] MeasureWithoutEachBlock() =>
        withoutEachBlock ??= target.IsClassification ? ClassMetrics(ListBlocks()) : NumberMetrics(ListBlocks());

    private void AddErrors(int block, float predicted, double truth, double weight)
    {
        Span<double> sums = errors.AsSpan(block * ErrorFields, ErrorFields);
        sums[WeightField] += weight;
        sums[ModelField] += weight * (predicted - truth) * (predicted - truth);
        sums[BaselineField] += weight * (target.Baseline - truth) * (target.Baseline - truth);
    }

    private PairedMetrics[] PairErrors()
    {
        double[][] present = [.. errors.Chunk(ErrorFields).Where(static block => block[WeightField] > 0)];
        return Array.ConvertAll(present, skipped => Pair(Array.FindAll(present, block => block != skipped)));

        static PairedMetrics Pair(double[][] sums)
        {
            double weight = sums.Sum(static block => block[WeightField]);
            return new(Measure(ModelField), Measure(BaselineField), weight);

            Dictionary<string, double> Measure(int field) => new() { ["rmse"] = Math.Sqrt(sums.Sum(block => block[field]) / weight) };
        }
    }

    /// <summary>Returns the metrics of always predicting the training data's most frequent class, without each block in turn.</summary>
    private IEnumerable<Dictionary<string, double>> MeasureMajority()
    {
        int majority = target.Shares.Count == 0 ? 0 : target.Shares.Index().MaxBy(static share => (float)share.Item).Index;
        int slots = target.Width + 1;
        var weights = new double[RowKeys.UnitBlocks * slots];
        foreach ((double truth, _, int block, double weight) in kept) weights[(block * slots) + SlotOf(truth)] += weight;
        double[][] byBlock = [.. weights.Chunk(slots)];
        double[] all = [.. Enumerable.Range(0, slots).Select(label => byBlock.Sum(block => block[label]))];
        foreach (int skipped in ListBlocks())
        {
            double[] rest = [.. all.Zip(byBlock[skipped], static (total, own) => total - own)];
            double accuracy = rest[majority] / rest.Sum();
            int classes = rest.Take(target.Width).Where((weight, label) => weight > 0 || label == majority).Count();
            yield return new()
            {
                ["accuracy"] = accuracy,
                ["auc"] = 0.5,
                // Only two classes are compared by the average precision, and only more by F1.
                ["average_precision"] = rest[target.PositiveClass] / rest.Sum(),
                ["f1"] = 2 * accuracy / (1 + accuracy) / classes,
            };
        }
    }

    /// <summary>Returns the rows by their score for a class, highest first.</summary>
    private (byte Block, byte IsOfClass, bool EndsTie, float Weight)[] Ranked(int label)
    {
        var keys = new float[kept.Count];
        var ranked = new (byte Block, byte IsOfClass, bool EndsTie, float Weight)[keys.Length];
        int[] order = [.. Enumerable.Range(0, keys.Length)];
        for (int row = 0, width = target.Width; row < keys.Length; row++) keys[row] = -scores[(row * width) + label];
        Array.Sort(keys, order);
        for (int i = 0; i < ranked.Length; i++)
        {
            (double truth, _, int block, double weight) = kept[order[i]];
            ranked[i] = ((byte)block, (byte)(truth == label ? 1 : 0), i + 1 == keys.Length || keys[i + 1] != keys[i], (float)weight);
        }

        return ranked;
    }

    /// <summary>Returns the metrics without each of the blocks in turn.</summary>
    private Dictionary<string, double>[] NumberMetrics(int[] present)
    {
        var ofBlocks = new Evaluation.Residuals[present.LastOrDefault() + 1];
        for (int row = 0; row < kept.Count; row++) ofBlocks[kept[row].Block].Add(scores[row], kept[row].Truth, kept[row].Weight);
        return Array.ConvertAll(present, skipped => new Dictionary<string, double>(
            ofBlocks.Where((_, block) => block != skipped).DefaultIfEmpty().Aggregate(Evaluation.Residuals.Merge).Metrics()));
    }

    // Not through Evaluation, which would hash and sort all scores again for each block.
    private Dictionary<string, double>[] ClassMetrics(int[] present)
    {
        int[] scored = target.Labels.Count == 2 ? [target.PositiveClass] : [.. Enumerable.Range(0, target.Labels.Count)];
        (byte, byte, bool, float)[][] orders = Array.ConvertAll(scored, Ranked);
        int all = present.LastOrDefault() + 1;
        var counts = new (double Actual, double Predicted, double Right)[all + 1, target.Width + 1];
        foreach ((double truth, int decision, int block, double weight) in CollectionsMarshal.AsSpan(kept))
        {
            Count(block, SlotOf(truth), decision, weight);
            Count(all, SlotOf(truth), decision, weight);
        }

        return Array.ConvertAll(present, Without);

        void Count(int block, int truth, int decision, double weight)
        {
            counts[block, truth].Actual += weight;
            counts[block, decision].Predicted += weight;
            if (decision == truth) counts[block, decision].Right += weight;
        }

        Dictionary<string, double> Without(int skipped)
        {
            double[] actual = Rest(static one => one.Actual), predicted = Rest(static one => one.Predicted);
            double[] right = Rest(static one => one.Right);
            double count = actual.Sum();
            (double Auc, double Precision)[] areas =
            [
                .. scored.Index().Where(one => actual[one.Item] > 0 && actual[one.Item] < count)
                    .Select(one => Areas(orders[one.Index], skipped)),
            ];
            return new()
            {
                ["accuracy"] = right.Sum() / count,
                ["auc"] = areas.Sum(static area => area.Auc) / areas.Length,
                ["average_precision"] = areas.Sum(static area => area.Precision) / areas.Length,
                ["f1"] = scored.Where(label => actual[label] + predicted[label] > 0)
                    .Select(label => 2 * right[label] / (actual[label] + predicted[label])).DefaultIfEmpty(0).Average(),
            };

            double[] Rest(Func<(double Actual, double Predicted, double Right), double> part) =>
                [.. Enumerable.Range(0, target.Width + 1).Select(label => part(counts[all, label]) - part(counts[skipped, label]))];
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static (double Auc, double Precision) Areas((byte, byte, bool, float)[] ranked, int skipped)
    {
        double found = 0, wrong = 0, foundBefore = 0, wrongBefore = 0, twiceAuc = 0, precision = 0;
        foreach ((byte block, byte isOfClass, bool endsTie, float weight) in ranked)
        {
            if (block != skipped) (found, wrong) = (found + (weight * isOfClass), wrong + (weight * (1 - isOfClass)));
            if (!endsTie) continue;
            twiceAuc += (wrong - wrongBefore) * (found + foundBefore);
            if (found > 0) precision += (found - foundBefore) * found / (found + wrong);
            (foundBefore, wrongBefore) = (found, wrong);
        }

        return (twiceAuc / 2.0 / found / wrong, precision / found);
    }
}
