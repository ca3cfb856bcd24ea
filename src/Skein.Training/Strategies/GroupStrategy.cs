using Skein.Training.Strategies;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Base class for strategies in which every rank of a process group holds the whole model and a slice of each global batch. A custom
/// strategy only needs to implement the training step.
/// </summary>
public abstract class GroupStrategy : Strategy, IDeclaresTraits
{
    private nn.Module? model;
    private SkeinException? deferredFailure;

    /// <summary>Creates the strategy for the ranks of <paramref name="group"/>. The caller disposes the group after the strategy.</summary>
    protected GroupStrategy(ProcessGroup group)
    {
        ArgumentNullException.ThrowIfNull(group);
        Group = group;
        Others = new RanksOfGroups([group]);
    }

    /// <summary>The process group that the strategy trains on.</summary>
    protected ProcessGroup Group { get; }

    /// <inheritdoc/>
    public sealed override int Rank => Group.Rank;

    /// <inheritdoc/>
    public sealed override int WorldSize => Group.WorldSize;

    StrategyTraits IDeclaresTraits.Traits => GroupTraits;

    private protected StrategyTraits GroupTraits => AddGroupState(new() { StepsInLockstep = !AveragesParameters });

    /// <summary>Adds the traits that follow from the strategy's current state to its declared ones.</summary>
    private protected StrategyTraits AddGroupState(StrategyTraits declared) => AddState(declared) with
    {
        HasReplicas = !ShardsParameters,
        CanBeNested = !AveragesParameters,
    };

    /// <summary>
    /// Runs a synchronization that follows the optimizer step. That step is complete and must count, so a lost rank is not reported now,
    /// but by <see cref="ThrowIfLost"/> in the next step.
    /// </summary>
    private protected void SynchronizeAfterUpdate(Action synchronize)
    {
        try
        {
            synchronize();
        }
        catch (SkeinException error) when (error is PeerLostException or CollectiveTimeoutException)
        {
            deferredFailure = error;
        }
    }

    /// <summary>Throws the failure that <see cref="SynchronizeAfterUpdate"/> has deferred, if any.</summary>
    /// <exception cref="PeerLostException">A rank was lost during the last synchronization.</exception>
    /// <exception cref="CollectiveTimeoutException">A rank did not reach that synchronization in time.</exception>
    private protected void ThrowIfLost()
    {
        if (deferredFailure is CollectiveTimeoutException) throw new CollectiveTimeoutException(deferredFailure.Message, deferredFailure);
        if (deferredFailure is not null) throw new PeerLostException(deferredFailure.Message, deferredFailure);
    }

    /// <summary>
    /// Whether all ranks currently have equal parameters. If so (the default), attaching the model again broadcasts rank 0's values, which
    /// picks up weights that the program has loaded; if not, each rank keeps its own.
    /// </summary>
    protected virtual bool ReplicasAreEqual => true;

    /// <summary>
    /// Checks that all ranks have the same model, and broadcasts rank 0's parameters and buffers. Overrides must call this first.
    /// </summary>
    /// <exception cref="InvalidOperationException">The ranks' models differ; names the first difference and the ranks.</exception>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        ArgumentNullException.ThrowIfNull(model);
        if (WorldSize > 1 && !IsNested)
        {
            if (this.model is null || ReplicasAreEqual) Replicas.Unify(Group, model);
            else Replicas.Check(Group, model);
        }

        this.model = model;
    }

    /// <summary>Averages the ranks' step losses and combines their stop requests. All ranks must call it.</summary>
    protected StepOutcome Average(StepOutcome own)
    {
        if (WorldSize == 1) return own;
        using (TimeCommunication()) return ValueCollectives.Average(Group, own);
    }

    /// <inheritdoc/>
    protected internal sealed override void Sum(Span<double> values)
    {
        using (TimeCommunication()) Group.AllReduce(values);
    }

    /// <inheritdoc/>
    protected sealed override void BroadcastBuffers()
    {
        if (WorldSize > 1) Replicas.Broadcast(Group, model!.buffers());
    }
}
