using Skein.Training.Data;
using Skein.Training.Loop;

namespace Skein.Training;

/// <summary>
/// Settings for validation during a fit (<see cref="Trainer{TBatch}.Validation"/>), including early stopping and restoring the best model.
/// Validation does not otherwise affect training.
/// </summary>
/// <typeparam name="TBatch">The trainer's batch type.</typeparam>
/// <param name="Data">The validation dataset, the same on every rank.</param>
/// <remarks>
/// The count for <c>Patience</c> restarts with each fit and with <c>Restore</c>, but survives checkpoints and elastic recovery.
/// <c>LocalSgd</c>, <c>Gossip</c> and <c>GossipPush</c> evaluate the mean of the ranks' models. A binary loss with <c>pos_weight</c>
/// reports no accuracy.
/// </remarks>
public sealed record Validation<TBatch>(Dataset<TBatch> Data)
{
    /// <summary>
    /// The interval between validations in steps, counted across all fits; 1 or more. Null (the default) validates after every epoch.
    /// </summary>
    public int? EverySteps
    {
        get;
        init => field = value is null or > 0 ? value : throw new ArgumentOutOfRangeException(nameof(value), value, "must be at least 1");
    }

    /// <summary>Selects the metric to monitor; the first rank's value is used. Default: the loss.</summary>
    public Func<EvaluationReport, double> Value { get; init; } = static report => report.Loss;

    /// <summary>Whether a larger <see cref="Value"/> is better, as for accuracy. Default false.</summary>
    public bool LargerIsBetter { get; init; }

    /// <summary>
    /// Stops the fit after this many consecutive validations without improvement, 1 or more. Null (the default) disables early stopping.
    /// </summary>
    public int? Patience
    {
        get;
        init => field = value is null or > 0 ? value : throw new ArgumentOutOfRangeException(nameof(value), value, "must be at least 1");
    }

    /// <summary>
    /// The minimum change in the monitored metric, 0 or more, that counts as an improvement for early stopping. It is measured from the
    /// last improvement, and each improvement resets <see cref="Patience"/>.
    /// </summary>
    public double MinimumChange
    {
        get;
        init => field = value >= 0 ? value : throw new ArgumentOutOfRangeException(nameof(value), value, "must be at least 0");
    }

    /// <summary>
    /// Whether to restore the parameters and buffers of the best validation after the fit. A copy of this rank's part is kept in CPU
    /// memory. Not supported with a <see cref="RemoteEmbedding"/>.
    /// </summary>
    public bool KeepBest { get; init; }

    /// <summary>Whether the model is also validated before its first step and after its last, so that either can be the best.</summary>
    internal bool IncludesEnds { get; init; }

    /// <summary>A metric that is computed from all outputs of a validation, such as the AUC; or null. It belongs to one trainer.</summary>
    internal IValidationMetric? Metric { get; init; }
}
