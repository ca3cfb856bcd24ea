namespace Skein.Federated.Clients;

/// <summary>The results of a model on some samples, as sums.</summary>
/// <param name="Loss">The sum of the losses.</param>
/// <param name="Samples">The number of samples.</param>
/// <param name="Correct">The number of samples whose predicted class is their label.</param>
/// <param name="Classified">The number of samples whose label is a class.</param>
internal readonly record struct Measurement(double Loss, long Samples, long Correct, long Classified)
{
    /// <summary>True if some batch showed that the task is not classification.</summary>
    public bool HasOtherLabels { get; init; }

    /// <summary>The share of samples that are classified correctly; null if the task is not classification.</summary>
    public double? Accuracy => HasOtherLabels || Classified == 0 ? null : (double)Correct / Classified;

    public static Measurement operator +(Measurement left, Measurement right) =>
        new(left.Loss + right.Loss, left.Samples + right.Samples, left.Correct + right.Correct, left.Classified + right.Classified)
        {
            HasOtherLabels = left.HasOtherLabels || right.HasOtherLabels,
        };
}
