namespace Skein.Training;

/// <summary>
/// A loss of several terms, each a mean over its own count, as when every task of a model has labels for other samples. A
/// <see cref="Trainer{TBatch}"/> divides each term's sum by its weight in the whole global batch, so the loss is exact however the batch is
/// split. Not thread-safe.
/// </summary>
/// <remarks>
/// Terms are matched by name, so a batch may omit some, but not all. A term whose weight is 0 in a global batch has a gradient of zero.
/// With micro-batches, each step first runs the loss function without gradients to find the weights, which costs one more forward pass.
/// <para>
/// Parameter servers and backup workers refuse a loss of several terms.
/// </para>
/// </remarks>
public sealed class LossTerms
{
    private readonly List<(string Name, LossSum Loss, double Factor)> terms = [];

    internal IReadOnlyList<(string Name, LossSum Loss, double Factor)> All => terms;

    /// <summary>Adds a term, and returns this object.</summary>
    /// <param name="name">The name under which <see cref="EvaluationReport.Metrics"/> reports the term's mean, without its factor.</param>
    /// <param name="loss">The term's sum and weight over this batch.</param>
    /// <param name="factor">The finite coefficient of the term's mean in the total loss.</param>
    /// <exception cref="ArgumentException">The name is empty or taken, or the factor is not finite.</exception>
    public LossTerms Add(string name, LossSum loss, double factor = 1)
    {
        ArgumentException.ThrowIfNullOrEmpty(name);
        if (!double.IsFinite(factor)) throw new ArgumentOutOfRangeException(nameof(factor), factor, "the factor must be finite");
        if (terms.Exists(term => term.Name == name)) throw new ArgumentException($"the loss already has a term '{name}'", nameof(name));
        terms.Add((name, loss, factor));
        return this;
    }
}
