using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Specifies how layer costs are obtained when balancing pipeline stages.</summary>
public enum PipelineBalance
{
    /// <summary>
    /// Estimates costs deterministically by counting multiplications and outputs. Shapes come from <see cref="PipelineOptions.Sample"/>;
    /// without it, each weight matrix counts once per sample, which is wrong for convolutions.
    /// </summary>
    Estimated,

    /// <summary>Times the forward and backward passes on <see cref="PipelineOptions.Sample"/>. The split may differ between runs.</summary>
    Profiled,
}

/// <summary>
/// Settings for how <see cref="PipelineParallel"/> splits the model and schedules micro-batches. Must be the same on every rank.
/// </summary>
public sealed record PipelineOptions
{
    /// <summary>The order of forward and backward passes. Default 1F1B.</summary>
    public PipelineSchedule Schedule { get; init; } = PipelineSchedule.OneForwardOneBackward;

    /// <summary>
    /// The number of consecutive layers in each model chunk (a stage, or a virtual stage when interleaving), at least 1 each. Null chooses
    /// the split that minimizes the cost of the most expensive chunk.
    /// </summary>
    public IReadOnlyList<int>? LayersPerChunk { get; init; }

    /// <summary>How layer costs are obtained when <see cref="LayersPerChunk"/> is null.</summary>
    public PipelineBalance Balance { get; init; } = PipelineBalance.Estimated;

    /// <summary>An optional example micro-batch of features, on the model's device, used to determine the layers' costs.</summary>
    public Tensor? Sample { get; init; }

    /// <summary>
    /// The memory limit per stage in bytes, or null for none. A stage's memory is estimated as four times its parameters (for gradients and
    /// Adam's moments) plus, if <see cref="Sample"/> is set, its activations for one micro-batch per stage.
    /// </summary>
    public long? StageMemoryBytes { get; init; }
}
