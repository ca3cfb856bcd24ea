using Skein.Data.Prediction;
using Skein.Jobs.Results.Outcome;

namespace Skein.Jobs.Results;

/// <summary>Decides whether a model beats its baseline. The summary stores the result, which the terminal and the report show.</summary>
internal static class Verdict
{
    // A log loss of this many times that of guessing outweighs a good ranking.
    private const double FarAboveGuessing = 1.5;

    /// <summary>Judges a task's score; returns null if it has no baseline.</summary>
    /// <param name="score">The score.</param>
    /// <param name="loss">The test loss; NaN if it is unknown.</param>
    public static BaselineVerdict? Decide(TaskScore score, double loss)
    {
        if (score.Comparison is not { } comparison) return null;
        return Decide(comparison, loss, score.Evaluation is { } evaluation ? Guessing.Score(evaluation)?.Loss : null);
    }

    /// <summary>Judges a comparison and, for a classifier, its log loss beside that of guessing.</summary>
    public static BaselineVerdict Decide(BaselineComparison comparison, double loss = double.NaN, double? guessingLoss = null)
    {
        if (comparison.Metric == "false_alarm_rate")
        {
            return Abstain(
                "Only labeled anomalies can show whether the detector beats the baseline: skein evaluate takes them with --target.");
        }

        string figures = $"{comparison.Metric} {Contrast(comparison.Model, comparison.Baseline)}";
        string rows = comparison.Rows == ComparedRows.Unseen ? " on the test data that it has not seen" : "";
        if (!(comparison.Gain > 0)) return Conclude("not-better", $"The model does not beat the baseline{rows}: {figures}.");
        if (comparison.Rows == ComparedRows.Seen)
        {
            return Abstain("The test data repeats the training data, so it cannot show whether the model beats the baseline.");
        }

        if (loss > FarAboveGuessing * guessingLoss)
        {
            string losses = $"log loss {Contrast(loss, guessingLoss!.Value)}";
            return Conclude(
                "overconfident", $"The model's probabilities are worse than the baseline's: {losses}, despite {figures}{rows}.");
        }

        return comparison.Interval switch
        {
            null => Conclude("unclear", $"The model scores better than the baseline{rows}: {figures}, but no interval rules out chance."),
            { Low: > 0 } => Conclude("better", $"The model beats the baseline{rows}: {figures}."),
            _ => Conclude("unclear", $"The model does not clearly beat the baseline{rows}: {figures}, which could be chance."),
        };

        BaselineVerdict Abstain(string text) => new() { Outcome = "unknown", Metric = comparison.Metric, Text = text };

        BaselineVerdict Conclude(string outcome, string text) => new()
        {
            Outcome = outcome,
            Metric = comparison.Metric,
            Gain = comparison.Gain,
            GainInterval = comparison.Interval is { } ends ? [ends.Low, ends.High] : null,
            Text = text,
        };
    }

    /// <summary>Adds the baseline and the verdict of a built-in classifier or GPT, which only its trainer measures.</summary>
    /// <param name="run">The summary, with any <see cref="TrainSummary.GuessingLoss"/>.</param>
    /// <param name="data">The job's data.</param>
    public static TrainSummary CompareWithGuessing(TrainSummary run, TaskData data)
    {
        if (run is not { TestMetrics: null, GuessingLoss: { } guessingLoss }) return run;
        TrainingData splits = data.Splits!;
        if (run.TestAccuracy is not { } accuracy || run.Perplexity is not null)
        {
            double loss = run.UnseenTestMetrics?["loss"] ?? run.TestLoss;
            return run with { Verdict = Decide(new BaselineComparison("loss", loss, guessingLoss) { Rows = FindComparedText(data) }) };
        }

        if (Guessing.Estimate(splits.Test) is not { } guessing) return run;
        BaselineComparison comparison = new BaselineComparison("accuracy", accuracy, guessing.Accuracy).WithSeparateIntervals(
            MetricIntervals.OfShare(accuracy, splits.Test.Count), MetricIntervals.OfShare(guessing.Accuracy, guessing.Labels));
        return run with
        {
            BaselineMetrics = new OrderedDictionary<string, double> { ["accuracy"] = guessing.Accuracy, ["loss"] = guessingLoss },
            Verdict = Decide(comparison, run.TestLoss, guessingLoss),
        };
    }

    /// <summary>Abstains if the run's own split has a leak that the job could not remove, unless the model loses even with it.</summary>
    /// <param name="run">The summary.</param>
    /// <param name="findings">The notices about the split that gave the score.</param>
    public static TrainSummary AbstainOnLeak(TrainSummary run, IEnumerable<Notice> findings)
    {
        bool mayLeak = run.Validation is { Kind: not "file" } && findings.Any(IsLeak);
        return mayLeak ? AbstainOnLeak(run) : run;
    }

    /// <summary>Abstains for a score whose split may leak, unless the model loses even so.</summary>
    public static TrainSummary AbstainOnLeak(TrainSummary run) =>
        FindAbstention(run.Verdict) is { } abstention ? run with { Verdict = abstention, RandomSplitVerdict = run.Verdict } : run;

    /// <summary>Returns the verdict that replaces one from a split that may leak; null if that verdict still holds.</summary>
    public static BaselineVerdict? FindAbstention(BaselineVerdict? leaked)
    {
        const string Text = "The split may leak, as a warning explains, so the score cannot show whether the model beats the baseline.";
        return leaked is { Outcome: "better" or "unclear" } ? new() { Outcome = "unknown", Metric = leaked.Metric, Text = Text } : null;
    }

    public static bool IsLeak(Notice notice) =>
        notice.Kind is NoticeCode.GroupLeakage or NoticeCode.TimeLeakage or NoticeCode.DuplicateLeakage;

    /// <summary>Returns the part of a language model's test split that decides.</summary>
    public static ComparedRows FindComparedText(TaskData data)
    {
        if (data.Splits!.UnseenTest is not null) return ComparedRows.Unseen;
        return data.HeldOut.IsGiven && data.Splits.Audit?.Seen is not null ? ComparedRows.Seen : ComparedRows.All;
    }

    /// <summary>Explains why the verdict ignores an accuracy below the baseline's; null if there is no such conflict.</summary>
    public static string? ExplainAccuracy(TrainSummary run)
    {
        bool isLower = run.TestAccuracy < run.BaselineMetrics?.GetValueOrDefault("accuracy");
        bool suitsRareClasses = run.Verdict?.Metric is "average_precision" or "f1";
        return isLower && suitsRareClasses ? "The baseline has the higher accuracy, but it never finds a rare class." : null;
    }

    private static string Contrast(double value, double baseline) =>
        $"{MetricTable.Text(value)} against {MetricTable.Text(baseline, beside: value)}";
}
