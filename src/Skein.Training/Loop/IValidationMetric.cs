using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Judges a fit's validations by the model's outputs, for a metric that is not a mean over samples, such as the AUC.</summary>
internal interface IValidationMetric
{
    /// <summary>The state for a checkpoint, which is the same on all ranks; null if there is none.</summary>
    byte[]? State { get; set; }

    /// <summary>Starts a validation.</summary>
    void Begin();

    /// <summary>Takes a batch whose outputs this rank has.</summary>
    void Add(ReadOnlySpan<long> samples, Tensor outputs, Tensor labels);

    /// <summary>Returns the value to monitor; null for <see cref="Validation{TBatch}.Value"/>. Collective.</summary>
    double? Compute(Strategy strategy);

    /// <summary>Says that the last validation is the best one so far.</summary>
    void RecordBest();
}
