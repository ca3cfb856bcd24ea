using Skein.Data.Prediction;

namespace Skein.Jobs;

/// <summary>Says whether a model beats its baseline, by the same metric and rule as the report (<c>result.js</c>).</summary>
/// <remarks>
/// It compares <c>rmse</c> for a regression, <c>auc</c> for two classes and <c>accuracy</c> for more. If one class has over 80% of the
/// rows, it compares <c>average_precision</c> for a rare positive class, and <c>f1</c> for more than two classes.
/// </remarks>
internal static class Verdict
{
    // If one class has more than this share of the rows, accuracy rewards ignoring the others.
    private const double DominantShare = 0.8;

    // A log loss of this many times that of guessing outweighs a good ranking.
    private const double FarAboveGuessing = 1.5;

    public static bool HasLossFarAboveGuessing(TrainSummary run) => run.TestLoss > FarAboveGuessing * run.GuessingLoss;

    /// <summary>Returns one sentence; null if there is nothing to compare.</summary>
    public static string? Describe(TrainSummary run)
    {
        if (run is not { TestMetrics: { Count: > 0 } metrics, BaselineMetrics: { } baselines }) return null;
        string metric = ChooseMetric(run, metrics);
        if (metric == "false_alarm_rate")
        {
            return "Only labeled anomalies can show whether the detector beats the baseline: skein evaluate takes them with --target.";
        }

        if (run is { BaselineLoss: not null, Improved: null })
        {
            return "All test examples were trained on, so they cannot show whether the model beats the baseline.";
        }

        if (run is { Improved: { } improved, UnseenTestMetrics: not null })
        {
            return $"On the test examples that were not trained on, the model {(improved ? "beats" : "does not beat")} the baseline.";
        }

        double value = metrics[metric];
        double baseline = baselines.GetValueOrDefault(metric, double.NaN);
        if (double.IsNaN(value) || double.IsNaN(baseline)) return null;

        bool isBetter = run.Improved ?? (metric is "rmse" or "mae" or "mase" ? value < baseline : value > baseline);
        bool mayBeChance = run.TestIntervals?.GetValueOrDefault(metric) is [var low, var high] && low <= baseline && baseline <= high;
        string figures = $"{metric} {MetricTable.Text(value)} against {MetricTable.Text(baseline, beside: value)}";
        if (!isBetter) return $"The model does not beat the baseline: {figures}.";
        if (HasLossFarAboveGuessing(run))
        {
            string losses = $"log loss {MetricTable.Text(run.TestLoss)} against {MetricTable.Text(run.GuessingLoss!.Value)}";
            return $"The model's probabilities are worse than the baseline's: {losses}, despite {figures}.";
        }

        return mayBeChance
            ? $"The model does not clearly beat the baseline: {figures}, which could be chance."
            : $"The model beats the baseline: {figures}.";
    }

    /// <summary>Explains why the verdict ignores an accuracy below the baseline's; null if there is no such conflict.</summary>
    public static string? ExplainAccuracy(TrainSummary run)
    {
        if (run.TestMetrics is not { Count: > 0 } metrics) return null;
        bool isLower = run.TestAccuracy < run.BaselineMetrics?.GetValueOrDefault("accuracy");
        bool suitsRareClasses = ChooseMetric(run, metrics) is "average_precision" or "f1";
        return isLower && suitsRareClasses ? "The baseline has the higher accuracy, but it never finds a rare class." : null;
    }

    // The suited metric is absent if the held-out rows lack a class.
    private static string ChooseMetric(TrainSummary run, IReadOnlyDictionary<string, double> metrics) =>
        ChooseClassMetric(run) is { } suited && metrics.ContainsKey(suited) ? suited : metrics.Keys.First();

    private static string? ChooseClassMetric(TrainSummary run)
    {
        if (run.TestCharts is not { } charts) return null;
        long[] rows = [.. charts.Confusion.Select(static row => row.Sum())];
        bool hasDominantClass = rows.Max() > DominantShare * run.TestRows;
        if (rows.Length != 2) return hasDominantClass ? "f1" : null;
        string commonest = charts.Labels[Array.IndexOf(rows, rows.Max())];
        return hasDominantClass && commonest != charts.PositiveLabel ? "average_precision" : "auc";
    }
}
