using System.ComponentModel;

namespace Skein.Training;

/// <summary>The former type of a strategy inside a pipeline or a tensor-parallel group. Any <see cref="Strategy"/> can be one.</summary>
[Obsolete("Use Strategy."), EditorBrowsable(EditorBrowsableState.Never)]
public abstract class ReplicaStrategy : Strategy
{
    private protected ReplicaStrategy() { }
}

#pragma warning disable CS0618 // These are the strategies that a variable of that type can hold.

public abstract partial class GroupStrategy : ReplicaStrategy;

public abstract partial class ModelParallelStrategy : ReplicaStrategy;

public sealed partial class SingleProcess : ReplicaStrategy;
