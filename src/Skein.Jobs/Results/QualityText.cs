using Skein.Data.Prediction;
using Skein.Preprocessing.Csv;

namespace Skein.Jobs.Results;

/// <summary>Writes the part of a summary that says how good a model is.</summary>
internal static class QualityText
{
    /// <summary>Returns whether a run has metrics in the terms of its data, rather than only a loss.</summary>
    public static bool IsMeasured(TrainSummary run) => run.TestMetrics is not null && run is not { BaselineMetrics: null, TestUnit: null };

    /// <summary>Returns the lines, with null for each that does not apply.</summary>
    public static string?[] Describe(TrainSummary run) =>
    [
        CandidateSummary.Format(run.Candidates),
        "",
        MetricTable.Format(
            NameScoredRows(run), OmitLoss(run.TestMetrics!), run.BaselineMetrics, run.TestIntervals,
            run.BaselineLoss is null ? run.InitialMetrics : null, run.Baseline),
        run.Validation?.ForPeople(),
        DescribeRandomSplit(run),
        DescribeSavedStep(run),
        DescribeUnseen(run),
        run.Refitted && run.Validation?.Folds is null ? "the saved model was trained again on all rows" : null,
        "",
        run.Verdict?.Text,
        Verdict.ExplainAccuracy(run),
        DescribeDecisions(run),
        DescribeThreshold(run),
    ];

    /// <summary>Returns the same table for a run that is not <see cref="IsMeasured"/>, such as a named workload's.</summary>
    public static string?[] DescribeBriefly(TrainSummary run)
    {
        OrderedDictionary<string, double> metrics = ListScores(run);
        foreach ((string name, double value) in run.WorkloadMetrics?.ToArray() ?? []) metrics[name] = value;
        if (run.RecallAt10 is { } recall) metrics["recall_at_10"] = recall;
        (string metric, double? naive, string baselineName) = run.BaselineRmseGlobalMean is null
            ? ("loss", run.GuessingLoss, "guessing by frequency")
            : ("rmse", run.BaselineRmseGlobalMean, $"the mean rating; biases alone reach {run.BaselineRmseBiases:0.0000}");
        Dictionary<string, double>? baseline = naive is null ? null : new() { [metric] = naive.Value };
        if (run.BaselineMetrics is { } stored) baseline = new(stored);
        string title = run.TestData == "devices" ? "the devices' test data" : "held-out data";
        string table = MetricTable.Format(title, metrics, baseline, run.TestIntervals, run.InitialMetrics, baselineName);
        return [.. Frame(metrics, table), DescribeUnseen(run), run.Verdict?.Text];
    }

    /// <summary>Returns the table with only the scores that a private federation's epsilon covers.</summary>
    public static string?[] DescribePrivately(TrainSummary run)
    {
        OrderedDictionary<string, double> metrics = ListScores(run);
        return [.. Frame(metrics, MetricTable.Format("held-out data", metrics, run.BaselineMetrics, run.TestIntervals)), run.Verdict?.Text];
    }

    /// <summary>Leaves out the loss, which is in the model's internal units, unless it is the only metric or a language model's.</summary>
    public static IReadOnlyDictionary<string, double> OmitLoss(IReadOnlyDictionary<string, double> metrics) =>
        metrics.Count == 1 || metrics.ContainsKey("perplexity")
            ? metrics
            : new OrderedDictionary<string, double>(metrics.Where(static metric => metric.Key != "loss"));

    // A private run prints all of these.
    private static OrderedDictionary<string, double> ListScores(TrainSummary run)
    {
        OrderedDictionary<string, double> metrics = new(run.TestMetrics?.ToArray() ?? []);
        if (run.TestAccuracy is { } accuracy) metrics.TryAdd("accuracy", accuracy);
        if (run.TestRmse is { } rmse) metrics.TryAdd("rmse", rmse);
        if (!double.IsNaN(run.TestLoss)) metrics.TryAdd("loss", run.TestLoss);
        return metrics;
    }

    private static string[] Frame(OrderedDictionary<string, double> metrics, string table) =>
        metrics.Count == 0 ? ["The model was not scored."] : ["", table, ""];

    private static string NameScoredRows(TrainSummary run) =>
        $"{run.TestRows:N0} {(run.Validation?.Kind == "file" ? "test" : "held-out")} {run.TestUnit ?? "rows"}";

    private static string? DescribeSavedStep(TrainSummary run) => run.BestStep switch
    {
        null => null,
        0 => $"saved: the unchanged weights of {run.Baseline}, since no step lowered the validation loss",
        { } best => $"saved: step {best:N0} of {run.Steps:N0}, which had the lowest validation loss",
    };

    private static string? DescribeRandomSplit(TrainSummary run)
    {
        if (run is not { RandomSplitMetrics: { } metrics, Validation: { } split }) return null;
        IEnumerable<string> columns = new[] { split.GroupColumn, split.TimeColumn }.OfType<string>().Select(static name => $"'{name}'");
        return Notice.Printable($"a random split, for rows of a known {string.Join(" and ", columns)}: {ListValues(metrics)}");
    }

    private static string ListValues(IReadOnlyDictionary<string, double> metrics) =>
        string.Join(", ", OmitLoss(metrics).Select(static metric => $"{metric.Key} {metric.Value:0.0000}"));

    private static string? DescribeUnseen(TrainSummary run)
    {
        if (run.UnseenTestMetrics is not { } metrics) return null;
        string unit = run.TestUnit ?? (run.Perplexity is null ? "rows" : "passages");
        string repeated = run.Validation?.GroupColumn is null ? "inputs" : "inputs or groups";
        return $"without the {unit} that repeat training {repeated}: {ListValues(metrics)}";
    }

    private static string? DescribeDecisions(TrainSummary run)
    {
        if (run is not { TestPrecision: { } precision, TestRecall: { } recall }) return null;
        if (run.TestCharts is { } charts && LacksPositiveRows(charts))
        {
            return $"No held-out case is {NamePositive(run)}, so precision and recall cannot be measured.";
        }

        return run.TestCharts?.PositiveLabel is null
            ? $"Averaged over the classes, precision is {precision:0.0000} and recall is {recall:0.0000}."
            : $"For {NamePositive(run)}, precision is {precision:0.0000} (how often that prediction is right)\n"
                + $"and recall is {recall:0.0000} (the share of such cases found).";
    }

    private static bool LacksPositiveRows(EvaluationCharts charts) =>
        charts.Labels.Zip(charts.Confusion).Any(row => row.First == charts.PositiveLabel && row.Second.Sum() == 0);

    private static string? DescribeThreshold(TrainSummary run) => run.DecisionThreshold switch
    {
        null => null,
        // A classifier has no unit.
        var min when run.TestUnit is not null => $"It keeps boxes that score above {min:G3}.",
        var min => $"It predicts {NamePositive(run)} from a probability of {min:G3} upwards.",
    };

    private static string NamePositive(TrainSummary run) =>
        run.TestCharts?.PositiveLabel is { } label ? Notice.Printable(CellText.Quote(label)) : "the positive class";
}
