using Skein.Training.Checkpointing;
using Skein.Training.Loop;
using Skein.Training.Loop.BuiltIn;
using Skein.Training.Reports;

namespace Skein.Training.Elastic;

/// <summary>
/// Connects a trainer to an elastic job for one generation (a period with one set of ranks). It records the trainer's progress, and
/// snapshots the state that the ranks return to after a failure, like Horovod's <c>State.commit</c>.
/// </summary>
internal sealed class ElasticCallback(TrainerState state, GenerationLog log, StateMirror? mirror, IdleState idleState)
    : IMembershipCallback
{
    public bool IsFirstGeneration => log.IsFirst;

    public TrainingGeneration? Generation => log.Current;

    public StateMirror? Mirror => mirror;

    /// <summary>
    /// A copy of this rank's state from when the replicas were last compared and found equal, to return to if they diverge. Null if a
    /// <see cref="Mirror"/> backs up the state instead, or if the replicas are not compared.
    /// </summary>
    public LiveState? Verified { get; private set; }

    public void OnFitStart(FitContext fit)
    {
        idleState.Release();
        log.Begin(fit.Position);
    }

    public void OnStepStart(FitContext fit)
    {
        if (!state.Replicas.IsVerified) return;
        mirror?.SnapshotIfDue(fit.Position.TotalSteps, state.Snapshot);
        if (mirror is not null || state.Replicas.EverySteps is null) return;
        Verified?.Dispose();
        Verified = LiveState.CopyFrom(state.Snapshot(), fit.Position.TotalSteps);
    }

    // The optimizer may change the parameters only once the backup is complete on all ranks.
    public void BeforeUpdate() => mirror?.Wait();

    public void OnStepEnd(FitContext fit, StepInfo info) => log.EndStep(fit.Position);
}
