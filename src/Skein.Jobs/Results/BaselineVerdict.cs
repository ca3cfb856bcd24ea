namespace Skein.Jobs;

/// <summary>Whether a model is better than its baseline, on the test data that does not repeat the training data.</summary>
public sealed record BaselineVerdict
{
    /// <summary>
    /// <c>better</c> if the whole <see cref="GainInterval"/> is above 0; <c>unclear</c> if only the <see cref="Gain"/> is;
    /// <c>not-better</c> if that is not; <c>overconfident</c> if it is, but the log loss is far above that of guessing; or <c>unknown</c>
    /// if the test data has no labels, only repeats the training data, or has a leak that Skein has found but cannot remove.
    /// </summary>
    public required string Outcome { get; init; }

    /// <summary>The metric that decides, such as <c>auc</c> or <c>rmse</c>.</summary>
    public required string Metric { get; init; }

    /// <summary>The amount by which the model's metric is better than the baseline's; null if the outcome is <c>unknown</c>.</summary>
    public double? Gain { get; init; }

    /// <summary>The low and the high end of the gain's confidence interval of at least 95%; null if the run has none.</summary>
    public IReadOnlyList<double>? GainInterval { get; init; }

    /// <summary>The verdict in words, as the summary and the report show it.</summary>
    public required string Text { get; init; }
}
