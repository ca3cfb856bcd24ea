using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Settings for the parallelism along each axis of a device mesh. Must be the same on every rank.</summary>
public sealed record MeshOptions
{
    /// <summary>
    /// The gradient averaging settings for the <see cref="MeshShape.Data"/> axis, used when <see cref="Sharded"/> is null.
    /// </summary>
    public DataParallelOptions Data { get; init; } = new();

    /// <summary>The ZeRO sharding settings for the <see cref="MeshShape.Data"/> axis. Null (the default) disables sharding.</summary>
    public ShardedOptions? Sharded { get; init; }

    /// <summary>
    /// The tensor-parallel plan, required if the <see cref="MeshShape.Tensor"/> axis has more than one rank. Default null.
    /// </summary>
    public TensorParallelPlan? Tensor { get; init; }

    /// <summary>
    /// The settings for the <see cref="MeshShape.Pipeline"/> axis. Null (the default) means default <see cref="PipelineOptions"/>, or no
    /// pipeline if that axis has one rank.
    /// </summary>
    public PipelineOptions? Pipeline { get; init; }

    /// <summary>Whether to recompute activations in the backward pass (<see cref="Training.ActivationCheckpointing"/>).</summary>
    public bool ActivationCheckpointing { get; init; }
}

/// <summary>Combines data, pipeline and tensor parallelism on a device mesh into one strategy.</summary>
/// <remarks>
/// <para>Gradients accumulate over the micro-batches and are reduced across data-parallel ranks once per step. The reduction overlaps the
/// last backward pass, or follows right after it on later pipeline stages. Gradients of weights shared between stages, and those
/// accumulated in half precision, are reduced after the last backward pass.</para>
/// <para>With tensor parallelism, ZeRO over more than two replicas and an unevenly split embedding, rounding can make the copies of
/// replicated parameters differ slightly.</para>
/// <para>
/// Until that reduction, even ZeRO stages 2 and 3 hold unsharded gradients. In a pipeline, stage 3 all-gathers each unit twice per
/// micro-batch.
/// </para>
/// </remarks>
public static class MeshStrategy
{
    /// <summary>
    /// Creates the combined strategy for <paramref name="mesh"/>, to be attached to <paramref name="model"/>. The model is split into
    /// pipeline stages, each stage's layers are tensor-parallelized, and the resulting parts are replicated or sharded along the data axis.
    /// </summary>
    /// <param name="mesh">The device mesh. The caller disposes it after the strategy.</param>
    /// <param name="model">The whole model, the same on every rank, to which no strategy is attached.</param>
    /// <param name="options">The settings for each axis, or null for the defaults.</param>
    /// <returns>One strategy; disposing it frees what it holds for every axis.</returns>
    /// <exception cref="ArgumentException">The options conflict with the mesh or with each other.</exception>
    public static Strategy Create(DeviceMesh mesh, nn.Module model, MeshOptions? options = null)
    {
        ArgumentNullException.ThrowIfNull(mesh);
        ArgumentNullException.ThrowIfNull(model);
        options ??= new MeshOptions();
        if (mesh.Shape[MeshShape.Tensor] > 1 && options.Tensor is null)
        {
            throw new ArgumentException(
                $"the mesh {mesh.Shape} has a tensor-parallel axis, but no tensor-parallel plan: set MeshOptions.Tensor");
        }

        if (options.Sharded is not null && options.Data.Compression is not null)
        {
            throw new ArgumentException(
                "the options set both Compression and Sharded, but sharded gradients cannot be compressed: set only one");
        }

        if (options.ActivationCheckpointing) ActivationCheckpointing.Apply(model);
        ProcessGroup data = mesh[MeshShape.Data];
        Strategy strategy = options.Sharded is { } sharded
            ? new ShardedDataParallel(data, sharded)
            : new DataParallel(data, options.Data);
        if (options.Tensor is { } plan) strategy = new TensorParallel(mesh[MeshShape.Tensor], plan, strategy);
        return mesh.Shape[MeshShape.Pipeline] > 1 || options.Pipeline is not null
            ? new PipelineParallel(mesh[MeshShape.Pipeline], options.Pipeline, strategy)
            : strategy;
    }
}
