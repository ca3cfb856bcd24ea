using System.Text.Json.Serialization;

namespace Skein.Cli.Predict;

/// <summary>The JSON result of <c>skein predict</c>.</summary>
/// <param name="Rows">The number of predictions that were written, or of frames for a video.</param>
/// <param name="Output">The absolute path or the URL of the output.</param>
internal sealed record PredictResult(long Rows, string Output)
{
    /// <summary>The number of generated tokens. Only a language model has this field.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public long? Tokens { get; init; }

    /// <summary>The number of tokens generated in a second. Only a language model has this field.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public double? TokensPerSecond { get; init; }
}

/// <summary>The JSON result of <c>skein evaluate</c> for classification and regression.</summary>
/// <param name="Rows">The number of rows or images that were scored.</param>
/// <param name="Metrics">The model's metrics by name, such as <c>accuracy</c>, <c>auc</c> or <c>rmse</c>.</param>
/// <param name="BaselineMetrics">The metrics of always predicting the most frequent class or the mean.</param>
/// <param name="RowsWithUnknownLabel">The number of rows with a label that the model does not know. They count as wrong.</param>
internal sealed record EvaluateResult(
    long Rows, IReadOnlyDictionary<string, double> Metrics, IReadOnlyDictionary<string, double>? BaselineMetrics,
    long RowsWithUnknownLabel);

/// <summary>The JSON result of <c>skein evaluate</c> for forecasts, recommendations, anomalies, detection and segmentation.</summary>
/// <param name="Rows">The number of samples that were scored, such as rows, images or users.</param>
/// <param name="Metrics">The model's metrics by name, such as <c>mae</c> or <c>ndcg_at_10</c>.</param>
/// <param name="Intervals">The low and the high end of each metric's 95% confidence interval; null if none was estimated.</param>
/// <param name="Baseline">The name of the baseline, such as <c>popularity</c>; null if the task has none.</param>
/// <param name="BaselineMetrics">The baseline's metrics on the same data; null if the task has no baseline.</param>
/// <param name="Warnings">The texts of the warnings that give a reason to doubt the metrics.</param>
internal sealed record TaskEvaluateResult(
    long Rows, IReadOnlyDictionary<string, double> Metrics, IReadOnlyDictionary<string, double[]>? Intervals, string? Baseline,
    IReadOnlyDictionary<string, double>? BaselineMetrics, IReadOnlyList<string> Warnings);

/// <summary>The JSON result of <c>skein evaluate</c> for a language model.</summary>
/// <param name="Rows">The number of examples, or of windows of text, that were scored.</param>
/// <param name="Metrics">
/// The <c>loss</c>, the <c>perplexity</c> and the <c>bits_per_byte</c>, if the loss could be measured. <c>--generate</c> adds
/// <c>exact_match</c> and <c>chrf</c>.
/// </param>
internal sealed record LanguageEvaluateResult([property: JsonPropertyOrder(-2)] long Rows, IReadOnlyDictionary<string, double> Metrics)
{
    /// <summary>The number of tokens that count towards the loss. The field is absent if the loss was not measured.</summary>
    [JsonPropertyOrder(-1)]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public long? Tokens { get; init; }

    /// <summary>The number of generated answers that were scored. The field is absent without <c>--generate</c>.</summary>
    [JsonPropertyOrder(-1)]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public long? Answers { get; init; }

    /// <summary>
    /// The total loss in bits, divided by the UTF-8 bytes of the scored text. It is comparable across tokenizers. This field and the next
    /// are absent if the loss was not measured.
    /// </summary>
    public double? BitsPerByte { get; init; }

    /// <summary>The bits per byte of each top-level folder of the data; null unless the data has from 2 to 400 such folders.</summary>
    public IReadOnlyDictionary<string, double>? BitsPerByteBySource { get; init; }
}
