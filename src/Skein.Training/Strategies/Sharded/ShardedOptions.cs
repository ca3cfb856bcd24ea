using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Specifies what <see cref="ShardedDataParallel"/> shards across the ranks (Rajbhandari et al. 2020, "ZeRO", section 5).
/// </summary>
public enum ZeroStage
{
    /// <summary>Stage 1: shards the optimizer state.</summary>
    OptimizerState = 1,

    /// <summary>Stage 2: shards the optimizer state and the gradients.</summary>
    Gradients = 2,

    /// <summary>Stage 3: shards the optimizer state, the gradients and the parameters, like FSDP.</summary>
    Parameters = 3,
}

/// <summary>Settings for <see cref="ShardedDataParallel"/>. Immutable; must be the same on every rank.</summary>
public sealed record ShardedOptions
{
    /// <summary>The ZeRO stage. Default: stage 3.</summary>
    public ZeroStage Stage { get; init; } = ZeroStage.Parameters;

    /// <summary>
    /// Selects, by name and module, the sharding units that are gathered and reduced together, like FSDP's wrap policy. Their parameters
    /// must not be shared with other modules. If null, the units are the layers of an <see cref="ILayeredModel"/> or <c>Sequential</c>, or
    /// else the whole model. If a <see cref="Trainer"/> attaches a model of 8 MiB or more that is no <see cref="ILayeredModel"/>, a unit
    /// with over a quarter of it is then split into its submodules of 256 KiB or more, except those that it uses without <c>call</c>.
    /// A selected layer whose <c>call</c> runs no hooks, as with a mask or a packed sequence, stands for the module that calls it.
    /// </summary>
    public Func<string, nn.Module, bool>? Units { get; init; }

    /// <summary>
    /// Whether all-gathering the next sharding unit's parameters and reducing the previous unit's gradients overlap with computation. If
    /// null (the default), they do, unless all ranks are on one host and already occupy all its CPU cores.
    /// </summary>
    public bool? Overlap { get; init; }

    /// <summary>
    /// Whether to keep parameter shards and optimizer state in CPU memory when the model is on another device (CPU offload).
    /// </summary>
    public bool OffloadOptimizer { get; init; }
}
