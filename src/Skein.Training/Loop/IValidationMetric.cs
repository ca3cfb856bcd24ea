using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// A validation metric that needs all of the model's outputs because it is not a mean over samples, such as the AUC. It is used like a
/// torchmetrics <c>Metric</c>: reset, update with each batch, and compute.
/// </summary>
internal interface IValidationMetric
{
    /// <summary>The state for a checkpoint, which is the same on all ranks; null if there is none.</summary>
    byte[]? State { get; set; }

    /// <summary>Resets the metric before a validation.</summary>
    void Begin();

    /// <summary>Adds a batch whose outputs are on this rank, with the dataset indices of its samples.</summary>
    void Add(ReadOnlySpan<long> samples, Tensor outputs, Tensor labels);

    /// <summary>Returns the value to monitor, or null to use <see cref="Validation{TBatch}.Value"/> instead. Collective.</summary>
    double? Compute(Strategy strategy);

    /// <summary>Records that the latest validation is the best so far.</summary>
    void RecordBest();
}
