using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The way in which the ranks of a mesh share a model. The same on every rank.</summary>
public sealed record MeshOptions
{
    /// <summary>
    /// The way in which ranks along <see cref="MeshShape.Data"/> average gradients, where nothing is <see cref="Sharded"/>.
    /// </summary>
    public DataParallelOptions Data { get; init; } = new();

    /// <summary>
    /// The parts that ranks along <see cref="MeshShape.Data"/> divide. Null (the default): nothing, each has whole gradients.
    /// </summary>
    public ShardedOptions? Sharded { get; init; }

    /// <summary>
    /// The plan by which ranks along <see cref="MeshShape.Tensor"/> divide layers; needed where there are several. Null (the default):
    /// layers stay whole.
    /// </summary>
    public TensorParallelPlan? Tensor { get; init; }

    /// <summary>
    /// The settings of the pipeline along <see cref="MeshShape.Pipeline"/>. Null (the default): as <see cref="PipelineOptions"/> are from
    /// the start, or without a pipeline where that axis has 1 rank.
    /// </summary>
    public PipelineOptions? Pipeline { get; init; }

    /// <summary>
    /// True if layers keep only their inputs, and run again in the backward pass (<see cref="Training.ActivationCheckpointing"/>).
    /// </summary>
    public bool ActivationCheckpointing { get; init; }
}

/// <summary>Puts the strategies of all axes of a mesh together as one.</summary>
public static class MeshStrategy
{
    /// <summary>
    /// Returns the strategy of <paramref name="mesh"/>, to be attached to <paramref name="model"/>. Seen from the model, it is cut into
    /// stages, each stage's layers are divided, and what is left is replicated or sharded.
    /// </summary>
    /// <param name="mesh">Says which rank does what; stays the caller's to dispose, after the strategy.</param>
    /// <param name="model">The whole model, the same on every rank, to which no strategy is attached.</param>
    /// <param name="options">How each axis works; null: as is usual.</param>
    /// <returns>One strategy; disposing it frees what it holds for every axis.</returns>
    /// <exception cref="ArgumentException">The options do not fit the mesh or each other; says which.</exception>
    public static Strategy Create(DeviceMesh mesh, nn.Module model, MeshOptions? options = null)
    {
        ArgumentNullException.ThrowIfNull(mesh);
        ArgumentNullException.ThrowIfNull(model);
        options ??= new MeshOptions();
        if (mesh.Shape[MeshShape.Tensor] > 1 && options.Tensor is null)
        {
            throw new ArgumentException(
                $"the mesh {mesh.Shape} has a tensor-parallel axis, but the options have no tensor-parallel plan: set Tensor");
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
