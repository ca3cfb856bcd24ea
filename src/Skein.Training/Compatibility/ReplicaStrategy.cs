using System.ComponentModel;

namespace Skein.Training;

/// <summary>
/// The obsolete base class for the data-parallel strategy nested inside pipeline or tensor parallelism. Use <see cref="Strategy"/> instead:
/// any strategy can be nested.
/// </summary>
[Obsolete("Use Strategy."), EditorBrowsable(EditorBrowsableState.Never)]
public abstract class ReplicaStrategy : Strategy
{
    private protected ReplicaStrategy() { }
}

#pragma warning disable CS0618 // These are the strategies that a variable of that type can hold.

public abstract partial class GroupStrategy : ReplicaStrategy;

public abstract partial class ModelParallelStrategy : ReplicaStrategy;

public sealed partial class SingleProcess : ReplicaStrategy;
