using Skein.Core;
using Skein.Training.Checkpointing;

namespace Skein.Training;

/// <summary>
/// The settings of a <see cref="DistributedLoop"/> that otherwise come from <c>skein launch</c>. Immutable; must be the same on every rank.
/// </summary>
public sealed record DistributedLoopOptions
{
    /// <summary>
    /// Creates each model's strategy, as in <c>group => new ShardedDataParallel(group)</c>. It is <see cref="LocalSgd"/>,
    /// <see cref="AutoStrategy"/>, or one whose ranks have the same weights after every step. Null (the default) takes the launcher's
    /// <c>--strategy</c>, or else <see cref="DataParallel"/>.
    /// </summary>
    public Func<ProcessGroup, Strategy>? Strategy { get; init; }

    /// <summary>When and where to save, and whether to resume. Null (the default) takes the launcher's checkpoint options.</summary>
    public CheckpointOptions? Checkpoints { get; init; }

    /// <summary>
    /// Trains in mixed precision: the models' calls run under <see cref="Autocast"/>, and return float32. Null (the default) takes the
    /// launcher's <c>--precision</c>, or else computes in the parameters' type.
    /// </summary>
    public MixedPrecision? MixedPrecision { get; init; }

    /// <summary>
    /// Loads each <c>DataLoader</c>'s next batch on another thread during a step. Default false. Set it only if the collate function
    /// returns new tensors, and if the dataset uses nothing that the loop's body changes or reads from, such as an open file. A loader
    /// that can draw from torch's generator is never prefetched.
    /// </summary>
    public bool Prefetch { get; init; }

    /// <summary>
    /// How to join the other ranks, and which backend to use. Null (the default) reads the launcher's environment variables, and uses NCCL
    /// on GPUs where it works.
    /// </summary>
    public ProcessGroupOptions? Group { get; init; }

    /// <summary>
    /// Makes the program a site of a federation whose coordinator has <c>--weights</c>. Its epochs are then the federation's rounds, and
    /// a refusal throws a <c>FederatedException</c>. Pass a <c>FederatedClientOptions</c>, from the package <c>Skein.Federated</c>. Null
    /// (the default) joins a federation only under <c>skein federated client</c>.
    /// </summary>
    public IFederationOptions? Federation { get; init; }
}
