using System.Text.Json.Nodes;

namespace Skein.Data.Prediction;

/// <summary>The results of a model of any task on some data, beside those of a baseline.</summary>
public sealed class TaskScore
{
    internal TaskScore(long rows, IReadOnlyDictionary<string, double> metrics) => (Rows, Metrics) = (rows, metrics);

    internal TaskScore(Evaluation evaluation)
        : this(evaluation.Rows, evaluation.Metrics())
    {
        (Evaluation, Target, Intervals) = (evaluation, evaluation.Target.Name, evaluation.Intervals?.Around(Metrics));
        (Baseline, BaselineMetrics) = (MetricTable.BaselineOf(Metrics), evaluation.BaselineMetrics());
        Comparison = BaselineComparison.Of(new PairedMetrics(Metrics, BaselineMetrics), evaluation);
        if (evaluation.Intervals is { } blocks) Comparison = Comparison?.WithJackknife(blocks.PairWithBaseline());
        if (evaluation.OfCases is { } cases) AddCases(cases);
    }

    /// <summary>The number of rows or images that were scored.</summary>
    public long Rows { get; }

    /// <summary>The model's metrics by name, such as <c>accuracy</c> or <c>ndcg_at_10</c>.</summary>
    public IReadOnlyDictionary<string, double> Metrics { get; private set; }

    /// <summary>The name of the baseline, such as <c>popularity</c>; null if there is none.</summary>
    public string? Baseline { get; internal init; }

    /// <summary>The baseline's metrics on the same data; null if there is none.</summary>
    public IReadOnlyDictionary<string, double>? BaselineMetrics { get; internal set; }

    /// <summary>The low and the high end of each metric's 95 % confidence interval; null if they were not estimated.</summary>
    public IReadOnlyDictionary<string, double[]>? Intervals { get; internal init; }

    /// <summary>Reasons to doubt the metrics; empty if there are none.</summary>
    public IReadOnlyList<string> Warnings => Doubts.Texts(NoticeLevel.Warning);

    /// <summary>The <see cref="Warnings"/> with their codes, and any note on how to read the metrics.</summary>
    public IReadOnlyList<Notice> Notices => Note is null || IsNoteRoutine ? Doubts : [new(NoticeCode.ScoreCaveat, Note), .. Doubts];

    /// <summary>Whether the note only records the method, and so needs no notice.</summary>
    internal bool IsNoteRoutine { get; set; }

    internal IReadOnlyList<Notice> Doubts { get; set; } = [];

    /// <summary>What <see cref="Rows"/> counts, in the plural.</summary>
    internal string Unit { get; init; } = "rows";

    /// <summary>The name of the column that the model predicts, or null.</summary>
    internal string? Target { get; init; }

    /// <summary>The loss of a model that no trainer evaluates; null if it has none.</summary>
    internal double? Loss { get; set; }

    /// <summary>The counts behind the metrics of a classifier or a regression model; null for another.</summary>
    internal Evaluation? Evaluation { get; }

    /// <summary>The score that a detector's predicted boxes must exceed, or null.</summary>
    internal float? BoxThreshold { get; init; }

    /// <summary>The evidence for a verdict; by default the first metric, without an interval. Null without a baseline.</summary>
    internal BaselineComparison? Comparison
    {
        get => field ?? (BaselineMetrics is null ? null : BaselineComparison.Of(new PairedMetrics(Metrics, BaselineMetrics)));
        set;
    }

    /// <summary>The metrics on the rows that do not repeat the training data, if only some do; otherwise null.</summary>
    internal IReadOnlyDictionary<string, double>? UnseenMetrics { get; set; }

    /// <summary>The score of a random split, if a leak in that split has made the job hold out other rows; otherwise null.</summary>
    internal TaskScore? OfRandomSplit { get; set; }

    /// <summary>The importance of a table model's columns, or null.</summary>
    internal ImportanceReport? Importance { get; set; }

    /// <summary>The models that the scored one combines, with their weights and validation metrics; null for a single model.</summary>
    internal (string Model, double Weight, IReadOnlyDictionary<string, double> Metrics)[]? Parts { get; set; }

    /// <summary>The inputs that the saved model lacks, because they have no effect.</summary>
    internal IReadOnlyList<string> UnusedColumns { get; set; } = [];

    /// <summary>Says what else a reader must know about the held-out rows, or null.</summary>
    internal string? Note { get; set; }

    /// <summary>The data of the task's own charts in the report, or null.</summary>
    internal JsonObject? Charts { get; set; }

    /// <summary>Records that some rows repeat the training data, so that only the others are compared with the baseline.</summary>
    /// <param name="unseen">The score of the others; null if there are none.</param>
    internal void AddUnseen(TaskScore? unseen)
    {
        UnseenMetrics = unseen?.Metrics;
        if (unseen?.Comparison is { } ofUnseen) Comparison = ofUnseen with { Rows = ComparedRows.Unseen };
        else if (Comparison is { } ofAll) Comparison = ofAll with { Rows = ComparedRows.Seen };
    }

    /// <summary>Adds the metrics of the patients or series that a classifier's images belong to.</summary>
    internal void AddCases(Evaluation cases)
    {
        Metrics = Join(Metrics, cases.Metrics());
        BaselineMetrics = Join(BaselineMetrics!, cases.BaselineMetrics());
        string note = $"the case_ metrics score {Plural.Count(cases.Rows, "whole case")}, each by the mean probabilities of its images";
        Note = Note is null ? note : $"{Note}; {note}";

        static OrderedDictionary<string, double> Join(IReadOnlyDictionary<string, double> own, IReadOnlyDictionary<string, double> added) =>
            new(own.Concat(added.Select(static metric => KeyValuePair.Create($"case_{metric.Key}", metric.Value))));
    }
}
