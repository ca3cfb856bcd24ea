using Skein.Data;

namespace Skein.Edge;

/// <summary>A model's result for one row or image.</summary>
/// <param name="Label">The predicted class, which is <c>true</c> for an anomaly; null for regression.</param>
/// <param name="Value">The predicted number, or an anomaly detector's score; null for classification.</param>
/// <param name="Probabilities">The probability of each class; empty for regression and anomaly detection.</param>
public sealed record Prediction(string? Label, float? Value, IReadOnlyDictionary<string, float> Probabilities)
{
    /// <summary>The row's values that are unlike the training data, and so make the result less reliable. Usually empty.</summary>
    public IReadOnlyList<UnusualValue> Unusual { get; init; } = [];
}
