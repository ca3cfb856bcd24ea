using Skein.Training.Checkpointing;

namespace Skein.Training.Elastic;

/// <summary>Records the progress of one generation's trainer, and keeps the state that the ranks return to after a failure.</summary>
internal sealed class ElasticCallback(TrainerState state, GenerationLog log, StateMirror? mirror, IdleState idleState)
    : IMembershipCallback
{
    public bool IsFirstGeneration => log.IsFirst;

    public TrainingGeneration? Generation => log.Current;

    public StateMirror? Mirror => mirror;

    /// <summary>This rank's state when the replicas were last found equal; null with a mirror, or if they are not compared.</summary>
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

    public void BeforeUpdate() => mirror?.Wait();

    public void OnStepEnd(FitContext fit, StepInfo info) => log.EndStep(fit.Position);
}
