namespace Skein.Data.Prediction;

/// <summary>The confusion matrix and curves of a classifier, reduced to what a report can show.</summary>
/// <param name="Labels">The classes of the matrix: all of them, or the 20 with the most errors.</param>
/// <param name="Confusion">The number of rows by true class, then by predicted class.</param>
/// <param name="OmittedClasses">The number of classes that the matrix leaves out.</param>
/// <param name="Curves">The curves of a binary target's positive class, or of up to eight classes with the most errors.</param>
public sealed record EvaluationCharts(
    IReadOnlyList<string> Labels, IReadOnlyList<IReadOnlyList<long>> Confusion, int OmittedClasses, IReadOnlyList<ClassCurve> Curves)
{
    private const int MaxClasses = 20, MaxCurves = 8, Digits = 4;

    /// <summary>With two classes, the class that the curves and <see cref="Thresholds"/> refer to; otherwise null.</summary>
    public string? PositiveLabel { get; init; }

    /// <summary>With two classes, the results at the model's threshold and at round thresholds, ascending; otherwise null.</summary>
    public IReadOnlyList<ThresholdResult>? Thresholds { get; init; }

    /// <summary>Returns the charts of a classifier's evaluation, or null for regression.</summary>
    public static EvaluationCharts? Of(Evaluation evaluation)
    {
        ArgumentNullException.ThrowIfNull(evaluation);
        if (!evaluation.Target.IsClassification) return null;
        IReadOnlyList<string> labels = evaluation.Target.Labels;
        Dictionary<int, long> errors = evaluation.ErrorsByClass();
        int[] worst = [.. Enumerable.Range(0, labels.Count).OrderByDescending(errors.GetValueOrDefault)];
        int positive = evaluation.Target.PositiveClass;
        int[] shown = [.. worst.Take(MaxClasses).Order()];
        return new(
            [.. shown.Select(label => labels[label])],
            [.. shown.Select(actual => shown.Select(predicted => evaluation.Confusion(actual, predicted)).ToArray())],
            labels.Count - shown.Length,
            [.. worst.Take(MaxCurves).Order().Select(CurveOf).Where(static curve => curve.Recall.Count > 0)])
        {
            PositiveLabel = labels.Count == 2 ? labels[positive] : null,
            Thresholds = labels.Count == 2 && evaluation.Curve(positive).Count > 0
                ? new RankedRows(evaluation, positive).Thresholds(evaluation.Target.Threshold ?? 0.5f)
                : null,
        };

        ClassCurve CurveOf(int label)
        {
            IReadOnlyList<CurvePoint> points = evaluation.Curve(label);
            return new(
                labels[label],
                [.. points.Select(static point => Math.Round(point.FalsePositiveRate, Digits))],
                [.. points.Select(static point => Math.Round(point.Recall, Digits))],
                [.. points.Select(static point => Math.Round(point.Precision, Digits))])
            {
                Calibration = points.Count > 0 ? new RankedRows(evaluation, label).Calibration() : null,
            };
        }
    }
}

/// <summary>The ROC and precision-recall curves of one class against the others, as parallel lists of <see cref="CurvePoint"/>s.</summary>
/// <param name="Label">The class.</param>
/// <param name="FalsePositiveRate">The ROC curve's horizontal axis.</param>
/// <param name="Recall">The ROC curve's vertical axis, and the precision-recall curve's horizontal axis.</param>
/// <param name="Precision">The precision-recall curve's vertical axis.</param>
public sealed record ClassCurve(
    string Label, IReadOnlyList<double> FalsePositiveRate, IReadOnlyList<double> Recall, IReadOnlyList<double> Precision)
{
    /// <summary>Up to ten groups of about equally many rows, by ascending probability. Null in runs of earlier versions.</summary>
    public IReadOnlyList<CalibrationGroup>? Calibration { get; init; }
}

/// <summary>The result of predicting the positive class from a probability upwards.</summary>
/// <param name="Threshold">The lowest probability at which the positive class is predicted.</param>
/// <param name="Rows">The number of rows for which the class is predicted.</param>
/// <param name="Precision">The share of those rows that belong to the class; null if there are none.</param>
/// <param name="Recall">The share of the class's rows that are found.</param>
/// <param name="F1">The harmonic mean of precision and recall.</param>
public sealed record ThresholdResult(float Threshold, long Rows, double? Precision, double Recall, double F1);

/// <summary>Rows with similar probabilities of a class. A calibrated model's two shares are equal.</summary>
/// <param name="Rows">The number of rows in this group of similar probabilities.</param>
/// <param name="Predicted">The mean predicted probability of those rows.</param>
/// <param name="Observed">The share of those rows that belong to the class.</param>
public sealed record CalibrationGroup(long Rows, double Predicted, double Observed);
