using System.Runtime.InteropServices;

namespace Skein.Data.Prediction;

/// <summary>Compares predictions with the truth, batch by batch and in bounded memory. Not thread-safe.</summary>
/// <remarks>
/// A label that the model lacks counts as a wrong prediction. A job's <c>--metric</c> chooses the epoch, the number of trees and a blend's
/// weights, and cannot change on resuming. <c>f1</c> and <c>accuracy</c> also choose the default threshold, and compare models at their
/// best thresholds. The default is the loss, including the trees' class weights, because it is steadier on few rows.
/// <para>
/// <c>--metric</c> never changes the loss function that training minimizes. The <c>--threshold</c> of <c>skein train</c> or
/// <c>skein export</c> is stored in the model; that of <c>skein predict</c> or <c>skein evaluate</c> applies only to that command. The
/// baseline is the most frequent class, or the mean target.
/// </para>
/// </remarks>
public sealed class Evaluation
{
    /// <summary>The fewest positive rows for <see cref="TuneThreshold"/>.</summary>
    internal const int RowsToTuneThreshold = 10;

    private const int CurvePoints = 100;
    private const double RareClassShare = 0.2, WorthwhileF1Gain = 0.1, Rounding = 1e-12;

    private readonly Dictionary<(int Actual, int Predicted), (long Rows, double Weight)> confusion = [];
    private readonly Dictionary<int, ScoreCurve> curves;
    private Residuals residuals, baselineResiduals;

    /// <summary>Starts an evaluation of a model that predicts <paramref name="target"/>.</summary>
    public Evaluation(Target target)
    {
        ArgumentNullException.ThrowIfNull(target);
        Target = target;
        int classes = target.Labels.Count;
        IEnumerable<int> scored = classes == 2 ? [target.PositiveClass] : Enumerable.Range(0, classes);
        curves = scored.ToDictionary(static label => label, _ => new ScoreCurve(Math.Clamp((1 << 21) / classes, 1 << 10, 1 << 18)));
    }

    /// <summary>What the model predicts.</summary>
    public Target Target { get; }

    /// <summary>The number of rows that were compared.</summary>
    public long Rows { get; private set; }

    /// <summary>The number of rows that were left out because their target is missing.</summary>
    public long RowsWithoutTarget { get; private set; }

    /// <summary>The number of rows with a label that the model does not know. They count as wrong.</summary>
    public long RowsWithUnknownLabel => confusion.Where(static cell => cell.Key.Actual < 0).Sum(static cell => cell.Value.Rows);

    /// <summary>The sum of the weights of the <see cref="Rows"/>.</summary>
    internal double Weight => Target.IsClassification ? confusion.Sum(static cell => cell.Value.Weight) : residuals.Weight;

    /// <summary>The same rows, kept for the metrics' confidence intervals; null if they were not.</summary>
    internal MetricIntervals? Intervals { get; init; }

    /// <summary>The evaluation of the patients or series that the rows belong to, or null.</summary>
    internal Evaluation? OfCases { get; set; }

    /// <summary>Adds a batch.</summary>
    /// <param name="predictions">For each row, the probability of every class, or the predicted number.</param>
    /// <param name="truth">For each row, the index of its class (-1 if unknown) or its number; NaN if the target is missing.</param>
    public void Add(ReadOnlySpan<float> predictions, ReadOnlySpan<double> truth) => Add(predictions, truth, null);

    /// <summary>Adds a batch with any weights, and with any decisions that replace those of the target's threshold.</summary>
    internal void Add(ReadOnlySpan<float> predictions, ReadOnlySpan<double> truth, double[]? weights, int[]? decisions = null)
    {
        int width = Target.Width;
        ArgumentOutOfRangeException.ThrowIfNotEqual(predictions.Length, truth.Length * width, nameof(predictions));
        for (int row = 0; row < truth.Length; row++)
        {
            double weight = weights?[row] ?? 1;
            if (!double.IsFinite(truth[row])) RowsWithoutTarget++;
            else if (Target.IsClassification) AddClass(predictions.Slice(row * width, width), (int)truth[row], weight, decisions?[row]);
            else AddNumber(predictions[row], truth[row], weight);
        }
    }

    /// <summary>
    /// Returns <c>accuracy</c>, <c>auc</c>, <c>average_precision</c> and <c>f1</c>, or <c>rmse</c>, <c>mae</c> and <c>r2</c>. With two
    /// classes they refer to <see cref="Target.PositiveClass"/>; with more they are one-vs-rest macro averages. A metric that the rows do
    /// not define, such as the AUC of a single class, is left out.
    /// </summary>
    public IReadOnlyDictionary<string, double> Metrics()
    {
        if (!Target.IsClassification) return residuals.Metrics();
        var metrics = new OrderedDictionary<string, double>();
        if (Weight == 0) return metrics;
        metrics["accuracy"] = confusion.Where(static cell => cell.Key.Actual == cell.Key.Predicted).Sum(static cell => cell.Value.Weight)
            / Weight;
        (double Auc, double AveragePrecision)[] areas =
            [.. curves.Values.Where(static curve => curve.IsDefined).Select(static curve => curve.Areas())];
        if (areas.Length > 0)
        {
            metrics["auc"] = areas.Average(static area => area.Auc);
            metrics["average_precision"] = areas.Average(static area => area.AveragePrecision);
        }

        Dictionary<int, double> actual = Totals(static cell => cell.Actual), predicted = Totals(static cell => cell.Predicted);
        metrics["f1"] = curves.Keys.Where(label => actual.ContainsKey(label) || predicted.ContainsKey(label))
            .Select(label => 2 * confusion.GetValueOrDefault((label, label)).Weight
                / (actual.GetValueOrDefault(label) + predicted.GetValueOrDefault(label)))
            .DefaultIfEmpty(0).Average();
        return metrics;
    }

    /// <summary>Returns the <see cref="Metrics"/> of always predicting the training data's most frequent class, or its mean.</summary>
    public IReadOnlyDictionary<string, double> BaselineMetrics()
    {
        if (!Target.IsClassification) return baselineResiduals.Metrics();
        var baseline = new Evaluation(Target with { Threshold = null });
        float[] shares = [.. Target.Labels.Select((_, label) => (float)Target.Shares.ElementAtOrDefault(label))];
        foreach ((int label, double weight) in WeightByClass()) baseline.AddClass(shares, label, weight);
        return baseline.Metrics();
    }

    /// <summary>Returns the number of rows of one class for which another, or the same, was predicted.</summary>
    public long Confusion(int actual, int predicted) => confusion.GetValueOrDefault((actual, predicted)).Rows;

    /// <summary>
    /// Returns about 100 points of a class's ROC and precision-recall curves, or none if they are undefined. Of two classes, only the
    /// positive one has curves.
    /// </summary>
    internal IReadOnlyList<CurvePoint> Curve(int label)
    {
        if (!curves.TryGetValue(label, out ScoreCurve? curve) || !curve.IsDefined) return [];
        var lastPoints = new OrderedDictionary<int, CurvePoint>();
        foreach (CurvePoint point in curve.Points()) lastPoints[(int)((point.FalsePositiveRate + point.Recall) * CurvePoints / 2)] = point;
        return [.. lastPoints.Values];
    }

    /// <summary>
    /// Returns the target with the decision threshold that maximizes F1 on these rows, if the positive class of two is under a fifth of
    /// the training data and F1 gains at least 0.1. Otherwise returns it unchanged. Unlike class weights, a threshold finds rare cases
    /// without distorting the probabilities. If the <see cref="Target.Metric"/> is F1 or accuracy, any gain in it is taken.
    /// </summary>
    public Target TuneThreshold()
    {
        int positive = Target.PositiveClass;
        if (!(Target.OptimizesDecisions || HasRareClass(Target)) || !curves[positive].IsDefined) return Target;
        (float threshold, double value, bool flagsAll) = curves[positive].BestThreshold(Target.Metric == "accuracy");
        bool gains = Target.OptimizesDecisions
            ? value > Metrics()[Target.Metric!] + Rounding
            : !flagsAll && RowsByClass()[positive] >= RowsToTuneThreshold && value >= Metrics()["f1"] + WorthwhileF1Gain;
        return gains ? Target with { Threshold = threshold } : Target;
    }

    /// <summary>Returns the <see cref="Target.Metric"/>, at the best threshold if that is still open; 0 if it is undefined.</summary>
    internal double BestValue() => Target is { OptimizesDecisions: true, Threshold: null } && curves[Target.PositiveClass].IsDefined
        ? curves[Target.PositiveClass].BestThreshold(Target.Metric == "accuracy").Value
        : Metrics().GetValueOrDefault(Target.Metric!);

    /// <summary>Returns whether a threshold is still to be chosen: for a rare class, or for a metric that depends on it.</summary>
    internal static bool NeedsThreshold(Target target) => target.Threshold is null && (target.OptimizesDecisions || HasRareClass(target));

    /// <summary>Returns whether a target gets a threshold even without a metric that asks for one.</summary>
    internal static bool HasRareClass(Target target) => target.Shares.Count == 2 && target.Shares[target.PositiveClass] < RareClassShare;

    /// <summary>Returns a regression's evaluation from sums of its errors, its baseline's, and the target's squared deviations.</summary>
    internal static Evaluation OfErrors(
        Target target, long rows, double spread, (double Squares, double Absolutes) model, (double Squares, double Absolutes) naive) =>
        new(target) { Rows = rows, residuals = Residuals.Of(rows, spread, model), baselineResiduals = Residuals.Of(rows, spread, naive) };

    /// <summary>Adds rows that were counted elsewhere. Their probabilities go to <see cref="AddScores"/>.</summary>
    internal void AddDecisions(int actual, int predicted, long rows)
    {
        Rows += rows;
        Count((actual, predicted), rows, rows);
    }

    /// <summary>Adds rows to the curves of a class that has any.</summary>
    internal void AddScores(int label, float probability, bool isOfClass, long rows) => curves[label].Add(probability, isOfClass, rows);

    /// <summary>Adds the rows of the other processes, all of which call it.</summary>
    internal void Merge(ReadingGroup peers)
    {
        if (peers.Size == 1) return;
        KeyValuePair<(int, int), (long, double)>[] cells = peers.Concat(confusion.ToArray());
        confusion.Clear();
        foreach (((int, int) cell, (long rows, double weight)) in cells) Count(cell, rows, weight);
        foreach (ScoreCurve curve in curves.Values) curve.Merge(peers);
        (Rows, RowsWithoutTarget) = (peers.Concat(Rows).Sum(), peers.Concat(RowsWithoutTarget).Sum());
        residuals = peers.Concat(residuals).Aggregate(Residuals.Merge);
        baselineResiduals = peers.Concat(baselineResiduals).Aggregate(Residuals.Merge);
        Intervals?.Merge(peers);
    }

    /// <summary>Returns a point for every distinct probability of a class that has a <see cref="Curve"/>, from the highest.</summary>
    internal IEnumerable<CurvePoint> Points(int label) => curves[label].Points();

    /// <summary>Counts each error for both its true and its predicted class.</summary>
    internal Dictionary<int, long> ErrorsByClass() => confusion.Where(static cell => cell.Key.Actual != cell.Key.Predicted)
        .SelectMany(static cell => ((int Label, long Rows)[])[(cell.Key.Actual, cell.Value.Rows), (cell.Key.Predicted, cell.Value.Rows)])
        .AggregateBy(static error => error.Label, 0L, static (sum, error) => sum + error.Rows).ToDictionary();

    internal Dictionary<int, long> RowsByClass() =>
        confusion.AggregateBy(static cell => cell.Key.Actual, 0L, static (sum, cell) => sum + cell.Value.Rows).ToDictionary();

    internal Dictionary<int, double> WeightByClass() => Totals(static cell => cell.Actual);

    /// <summary>Returns the precision of the same classes and weights as <c>f1</c>; null for regression.</summary>
    internal double? MeasurePrecision() => AverageRightShare(Totals(static cell => cell.Predicted));

    /// <summary>Returns the recall of the same classes and weights as <c>f1</c>; null for regression.</summary>
    internal double? MeasureRecall() => AverageRightShare(WeightByClass());

    // As in scikit-learn, a class that is never predicted has a precision of 0.
    private double? AverageRightShare(Dictionary<int, double> totals)
    {
        if (totals.Count == 0) return null;
        IEnumerable<int> present = WeightByClass().Keys.Union(Totals(static cell => cell.Predicted).Keys);
        return curves.Keys.Intersect(present)
            .Select(label => totals.TryGetValue(label, out double total) ? confusion.GetValueOrDefault((label, label)).Weight / total : 0)
            .DefaultIfEmpty(0).Average();
    }

    private Dictionary<int, double> Totals(Func<(int Actual, int Predicted), int> side) => confusion
        .Where(static cell => cell.Value.Weight > 0)
        .AggregateBy(cell => side(cell.Key), 0.0, static (sum, cell) => sum + cell.Value.Weight).ToDictionary();

    private void Count((int, int) cell, long rows, double weight)
    {
        ref (long Rows, double Weight) sum = ref CollectionsMarshal.GetValueRefOrAddDefault(confusion, cell, out _);
        sum = (sum.Rows + rows, sum.Weight + weight);
    }

    private void AddClass(ReadOnlySpan<float> probabilities, int actual, double weight, int? decision = null)
    {
        Rows++;
        Count((actual, decision ?? Target.Decide(probabilities)), 1, weight);
        foreach ((int label, ScoreCurve curve) in curves) curve.Add(probabilities[label], label == actual, weight);
    }

    private void AddNumber(float predicted, double actual, double weight)
    {
        Rows++;
        if (weight == 0) return;
        residuals.Add(predicted, actual, weight);
        baselineResiduals.Add(Target.Baseline, actual, weight);
    }

    internal struct Residuals
    {
        private double count, squares, absolutes, mean, spread;

        public readonly double Weight => count;

        public static Residuals Of(long rows, double spread, (double Squares, double Absolutes) errors) =>
            new() { count = rows, spread = spread, squares = errors.Squares, absolutes = errors.Absolutes };

        // Chan, Golub and LeVeque 1979.
        public static Residuals Merge(Residuals a, Residuals b) => a.count == 0 ? b : new()
        {
            count = a.count + b.count,
            squares = a.squares + b.squares,
            absolutes = a.absolutes + b.absolutes,
            mean = a.mean + ((b.mean - a.mean) * b.count / (a.count + b.count)),
            spread = a.spread + b.spread + (Math.Pow(b.mean - a.mean, 2) * a.count * b.count / (a.count + b.count)),
        };

        public void Add(double predicted, double actual, double weight = 1)
        {
            squares += weight * Math.Pow(predicted - actual, 2);
            absolutes += weight * Math.Abs(predicted - actual);
            double step = actual - mean;    // Welford's update
            mean += step / ((count += weight) / weight);
            spread += weight * step * (actual - mean);
        }

        public readonly OrderedDictionary<string, double> Metrics()
        {
            if (count == 0) return [];
            var metrics = new OrderedDictionary<string, double> { ["rmse"] = Math.Sqrt(squares / count), ["mae"] = absolutes / count };
            if (spread > 0) metrics["r2"] = 1 - (squares / spread);
            return metrics;
        }
    }
}
