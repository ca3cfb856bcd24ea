using Skein.Training.Checkpointing;
using Skein.Training.Loop.BuiltIn;
using Skein.Training.Strategies;

namespace Skein.Training.Loop;

/// <summary>
/// Saves a checkpoint when a job is told to stop, as by SIGTERM, in the two cases where the training loop cannot:
/// <list type="bullet">
/// <item><see cref="SaveTogether"/>: the fit has ended, and the ranks are evaluating or predicting.</item>
/// <item><see cref="SaveAlone"/>: another rank has failed, or has not stopped within the time that <see cref="StartDeadline"/>
/// allows.</item>
/// </list>
/// </summary>
/// <remarks>
/// An elastic or launched job has a <em>supervisor</em>, which runs its fits and decides on its last checkpoint. Where the supervisor
/// saves, this class does not.
/// </remarks>
internal static class Preemption
{
    /// <summary>
    /// Saves the last fit's state if any rank has requested a checkpoint. All ranks must already know of the cancellation. Collective.
    /// </summary>
    /// <returns>The exception to throw.</returns>
    public static OperationCanceledException SaveTogether(TrainerState state, string operation, CancellationToken cancellationToken)
    {
        string message = $"{operation} was cancelled";
        CheckpointCallback checkpoints = state.Checkpoints;
        FitControl control = state.Control;
        bool isRequested = control.Read(cancellationToken).HasFlag(ControlRequests.Save);
        // No fit with checkpoints has run, so there is nothing to save.
        if (checkpoints.Emergency is null || !state.HasState) return new(message, cancellationToken);
        if (state.AllReduceMax(isRequested ? 1 : 0) == 0) return new(message, cancellationToken);

        control.IsSavingToStop = true;
        control.IsCheckpointRequested = false;
        // The supervisor has a copy of the finished fit's state, and may be saving it already.
        if (control.IsStateHeld) return new(message, cancellationToken);
        checkpoints.SaveBetweenFits();
        // Without a process group, only the first rank writes. The all-reduce keeps the other ranks from exiting before it has finished.
        long steps = state.Position.TotalSteps;
        long savedStep = state.AllReduceMax(state.Strategy.IsMain && checkpoints.SavedStep == steps ? steps : -1);
        if (savedStep < 0) return new(message, cancellationToken);
        return CreateException(state, message, savedStep, cancellationToken);
    }

    /// <summary>
    /// Saves this rank's replica without the other ranks, if it was about to save and stop when another rank failed. In a job with a
    /// supervisor, the supervisor does this instead.
    /// </summary>
    /// <returns>The exception to throw in place of the failure; null if nothing was saved.</returns>
    public static TrainingCanceledException? SaveAlone(TrainerState state, Exception cause, CancellationToken cancellationToken)
    {
        CheckpointCallback checkpoints = state.Checkpoints;
        if (state.Strategy.Queue is { LeavesLastSaveToOthers: true }) return null;
        bool isRequested = !state.Control.IsSupervised && state.Control.SavesOnStop(cancellationToken);
        // With parameter servers, the state must first be fetched from the servers.
        if (isRequested) state.Salvage(cause);
        // Only a rank with the full, unsharded state can save alone.
        if (!isRequested || !state.HasReplica || checkpoints.Emergency is not { } emergency) return null;
        checkpoints.Current!.Wait();
        // If several ranks have survived, only the rank that gets the lock writes.
        using IDisposable? storageLock = emergency.Options.Storage.TryLock();
        if (storageLock is null) return null;
        long? savedStep = emergency.Write(new TrainingState([state.Snapshot()]));
        return savedStep is { } step ? CreateException(state, "training was cancelled, and a rank failed", step, cancellationToken) : null;
    }

    /// <summary>Limits the wait for other ranks after a cancellation. Returns null if a supervisor does that.</summary>
    public static IDisposable? StartDeadline(TrainerState state, CancellationToken cancellationToken)
    {
        return state.Control.IsSupervised ? null : new StopDeadline(state.Control, FindSoloSave, cancellationToken);

        // The deadline may abort the process group only if this rank could then save alone.
        SoloSave? FindSoloSave() =>
            state is { HasReplica: true, Checkpoints.Emergency: not null, Strategy.Others.Groups: [var group, ..] }
                ? new(group.Communicator, HasFullState: true)
                : null;
    }

    private static TrainingCanceledException CreateException(TrainerState state, string message, long step, CancellationToken token)
    {
        TrainingReport report = state.Fit!.Report(state.Position.TotalSteps, state.Position.Epoch, FitEnd.Cancellation);
        return new($"{message}; step {step} is saved", report, step, token);
    }
}
