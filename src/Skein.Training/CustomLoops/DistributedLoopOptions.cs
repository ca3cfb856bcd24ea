using Skein.Collectives;
using Skein.Training.Checkpointing;

namespace Skein.Training;

/// <summary>
/// The settings of a <see cref="DistributedLoop"/> that otherwise come from <c>skein launch</c>. Immutable; must be the same on every rank.
/// </summary>
public sealed record DistributedLoopOptions
{
    /// <summary>
    /// Creates each model's strategy, as in <c>group => new ShardedDataParallel(group)</c>. Its ranks must have the same weights after
    /// every step. Null (the default) takes the launcher's <c>--strategy</c>, or else <see cref="DataParallel"/>.
    /// </summary>
    public Func<ProcessGroup, Strategy>? Strategy { get; init; }

    /// <summary>When and where to save, and whether to resume. Null (the default) takes the launcher's checkpoint options.</summary>
    public CheckpointOptions? Checkpoints { get; init; }

    /// <summary>How to join the other ranks. Null (the default) reads the launcher's environment variables.</summary>
    public ProcessGroupOptions? Group { get; init; }
}
