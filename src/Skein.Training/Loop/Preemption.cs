using Skein.Training.Checkpointing;

namespace Skein.Training;

/// <summary>Saves on cancellation when there is no next step to carry the request: after a fit, or after a rank has failed.</summary>
internal static class Preemption
{
    /// <summary>Saves the last fit if any rank asked for that, once all ranks know of a cancellation. Collective.</summary>
    /// <returns>The exception to throw.</returns>
    public static OperationCanceledException SaveTogether(TrainerState state, string operation, CancellationToken cancellationToken)
    {
        string message = $"{operation} was cancelled";
        CheckpointCallback checkpoints = state.Checkpoints;
        FitControl control = state.Control;
        bool isRequested = control.Read(cancellationToken).HasFlag(ControlRequests.Save);
        if (checkpoints.Emergency is null || !state.HasState || state.AllReduceMax(isRequested ? 1 : 0) == 0)
        {
            return new(message, cancellationToken);
        }

        control.IsSavingToStop = true;
        control.IsCheckpointRequested = false;
        // The supervisor may be saving that state already.
        if (control.IsStateHeld) return new(message, cancellationToken);
        checkpoints.SaveBetweenFits();
        // Without a process group only the first rank writes, and the others must not exit before it is done.
        long steps = state.Position.TotalSteps;
        return state.AllReduceMax(state.Strategy.IsMain && checkpoints.SavedStep == steps ? steps : -1) is >= 0 and long saved
            ? CreateSavedException(state, message, saved, cancellationToken)
            : new OperationCanceledException(message, cancellationToken);
    }

    /// <summary>Saves the replica of a trainer without a supervisor, if it was about to save and stop when another rank failed.</summary>
    /// <returns>The exception to throw in place of the failure; null if nothing was saved.</returns>
    public static TrainingCanceledException? SaveAlone(TrainerState state, Exception cause, CancellationToken cancellationToken)
    {
        CheckpointCallback checkpoints = state.Checkpoints;
        if (state.Strategy.Queue is { LeavesLastSaveToOthers: true }) return null;
        bool isRequested = !state.Control.IsSupervised && state.Control.SavesOnStop(cancellationToken);
        if (isRequested) state.Salvage(cause);
        if (!isRequested || !state.HasReplica || checkpoints.Emergency is not { } emergency) return null;
        checkpoints.Current!.Wait();
        // The lock chooses among several survivors.
        using IDisposable? storageLock = emergency.Options.Storage.TryLock();
        return storageLock is not null && emergency.Write(new TrainingState([state.Snapshot()])) is { } step
            ? CreateSavedException(state, "training was cancelled, and a rank failed", step, cancellationToken)
            : null;
    }

    /// <summary>Limits the wait for other ranks after a cancellation. Returns null if a supervisor does that.</summary>
    public static IDisposable? StartDeadline(TrainerState state, CancellationToken cancellationToken)
    {
        return state.Control.IsSupervised ? null : new StopDeadline(state.Control, FindSoloSave, cancellationToken);

        SoloSave? FindSoloSave() =>
            state is { HasReplica: true, Checkpoints.Emergency: not null, Strategy.Others.Groups: [var group, ..] }
                ? new(group.Communicator, HasFullState: true)
                : null;
    }

    private static TrainingCanceledException CreateSavedException(TrainerState state, string message, long step, CancellationToken cancellationToken)
    {
        TrainingReport report = state.Fit!.Report(state.Position.TotalSteps, state.Position.Epoch, FitEnd.Cancellation);
        return new($"{message}; step {step} is saved", report, step, cancellationToken);
    }
}
