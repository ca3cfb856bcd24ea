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
/// <remarks>
/// <para>
/// For Ψ float32 parameters on N ranks, a rank sends 8Ψ(N−1)/N bytes per step in stages 1 and 2, as in data parallel training. In stage 2,
/// half of that repeats for each micro-batch. Stage 3 sends 12Ψ(N−1)/N bytes, of which two thirds repeat. A rank also needs memory for up
/// to two gathered units. Trained shards serve as the master weights of a bfloat16 model, frozen shards keep their precision, and float64
/// models are rejected.
/// </para>
/// <para>
/// Units are not split further in a mesh, and a warning says if one unit still holds most of the model. A plain <c>nn.Module</c> is not
/// split, and its parameters that belong to no unit stay gathered. A block that its parent bypasses is not split off; if you select it as a
/// unit, select the parent too. Wrap a layer that takes a mask or a packed sequence in a module of your own, because its <c>call</c> skips
/// hooks.
/// </para>
/// <para>
/// If the loss reads the weights of blocks that a trainer has split off, all of them are gathered, with a warning. A penalty on other
/// units' weights is refused: use stage 2, or select no units and compute it after the model's call. A gradient penalty
/// (<c>create_graph</c>) keeps its units gathered until the step ends. <c>GatherParameters</c> keeps rank 0's changes. Moving or casting a
/// sharded model with <c>to</c> throws.
/// </para>
/// <para>
/// Stage 1 needs 4/N bytes per parameter more than the ZeRO paper states, because each rank keeps the averaged gradient of its shard in a
/// separate buffer.
/// </para>
/// </remarks>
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
