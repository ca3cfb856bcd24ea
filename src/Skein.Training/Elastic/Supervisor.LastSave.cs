using Skein.Collectives;
using Skein.Core;
using Skein.ParameterServer;
using Skein.Training.Checkpointing;

namespace Skein.Training.Elastic;

/// <content>
/// Decides whether to write a last checkpoint when a signal (a stop) or an error (a failure) ends the job. A rank that has the full state
/// saves it alone. Sharded state is first combined by the survivors. If nothing can be saved, the user is told how many steps are lost.
/// </content>
internal sealed partial class Supervisor
{
    // A training loop that is running, or about to, gets this long to save with all ranks, which gives an exact checkpoint.
    private static readonly TimeSpan BlockedJobWait = TimeSpan.FromSeconds(1);

    private UnsavedSteps progress = new(0, 0, 0);
    private volatile bool isModelStored;

    /// <summary>
    /// Ends the fits that precede the main one, such as cross-validation folds. It gets the error, and whether the running fits must save,
    /// and returns whether their work is stored.
    /// </summary>
    public Func<Exception, bool, bool>? EndEarlierFits { get; set; }

    /// <summary>Called when this rank has saved a stopping job without the others.</summary>
    public Action? SavedAlone { get; set; }

    /// <summary>Whether the outcome of a last save is not reported, because an enclosing job continues from it.</summary>
    public bool IsQuiet { get; init; }

    private EmergencyCheckpoint? Emergency => fit?.Emergency ?? retained.Emergency;

    /// <summary>Lets any thread save the finished fit, because scoring and storing its model may outlast a grace period.</summary>
    public void HoldFinishedFit() => Control.IsStateHeld = HoldFitState(null);

    /// <summary>Records that the model is stored, after which there is nothing to save.</summary>
    public void MarkModelStored()
    {
        isModelStored = true;
        idleState.Release();
    }

    /// <summary>Waits for the job. If it must save and stop but is blocked, as in a download, saves and leaves it running.</summary>
    /// <param name="job">The task that has called <see cref="RunAsync"/>.</param>
    /// <param name="cancellationToken">The job's token.</param>
    /// <exception cref="StateSavedException">The state is saved, and the process should exit.</exception>
    public async Task SaveIfBlockedAsync(Task job, CancellationToken cancellationToken)
    {
        await job.WaitAsync(cancellationToken).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        // The process ends after the grace period, and this loop with it.
        while (Control.IsTerminated())
        {
            Task first = await Task.WhenAny(job, Task.Delay(BlockedJobWait, CancellationToken.None)).ConfigureAwait(false);
            if (first == job) return;
            if (idleState.IsHeld) WorkerEvents.Report(WorkerEventKind.Saving);
            if (idleState.Save() is not { } step || isModelStored) continue;
            ReportRollback(step);
            throw new StateSavedException(step);
        }
    }

    /// <summary>Warns of the steps that are lost because the job ends without a save, if there are any. Thread-safe.</summary>
    public void ReportUnsavedSteps()
    {
        if (Control.HasLeftJob) return;
        if (!isModelStored && Emergency is { } emergency) progress.Add(fit).ReportCancellation(emergency.Options, Control.IsTerminated());
    }

    private static bool IsSaved(Exception error) => FindSavedStep(error) is not null;

    private static long? FindSavedStep(Exception error) =>
        error is StateSavedException saved ? saved.Step : (error as TrainingCanceledException)?.SavedStep;

    /// <summary>Returns what this rank could save of a running fit without the others; null for nothing. Thread-safe.</summary>
    private SoloSave? FindLoneSave()
    {
        if (isModelStored || idleState.IsHeld || retained.Mirror is not null || Group is not { } group) return null;
        FitSnapshot? snapshot = fit is { HasState: true, Emergency: not null } running ? running.Capture(null) : null;
        return snapshot is { IsFull: true } or { ReadWeights: not null } ? new(group.Communicator, snapshot.IsFull) : null;
    }

    /// <summary>
    /// Warns if the saved step is behind the furthest one, because a failure has sent the job back to an in-memory backup.
    /// </summary>
    private void ReportRollback(long savedStep)
    {
        if (IsElastic && idleState.Rank == 0 && Emergency is { } emergency)
        {
            UnsavedSteps.ReportRollback(emergency.Options, Log.FurthestStep, savedStep);
        }
    }

    /// <summary>Saves the state that has survived an error or a stop, or reports the lost steps.</summary>
    /// <returns>The exception to throw instead, if the job was told to stop and has saved; otherwise null.</returns>
    private async Task<OperationCanceledException?> SaveLastAsync(Exception error, CancellationToken cancellationToken)
    {
        // If a peer has diverged, this rank's weights are suspect too, unless the job would have continued with them.
        bool hasDiverged = error is DivergenceException or ReplicaMismatchException or ParameterServerException { IsDivergence: true }
            || (!IsElastic && Group?.HasDivergedRank == true);
        if (isModelStored || hasDiverged || Control.HasLeftJob) return null;

        // The peers were signalled too, so losing them is a part of the stop.
        bool isStop = error is OperationCanceledException || (error is SkeinException && cancellationToken.IsCancellationRequested);
        bool saves = isStop
            ? IsSaved(error) || Control.SavesOnStop(cancellationToken)
            : idleState.IsHeld || IdleState.IsSoundAfter(error);
        RecordProgress();
        bool hasSavedEarlierFits = progress.Reached == 0 && EndEarlierFits?.Invoke(error, saves) == true;
        if (IsSaved(error)) return null;
        if (!isStop) await SaveAfterFailureAsync(error, isSound: saves).ConfigureAwait(false);
        if (!isStop || !saves) return null;

        if (SaveAlone(error) is { } step)
        {
            SavedAlone?.Invoke();
            if (IsRewound(step) && !IsQuiet) Emergency?.Options.Warn($"step {step} is saved; {progress.DescribeRewind()}");
            return DescribeStop(idleState.Read(), step, cancellationToken);
        }

        ReportFailedStop(error);
        return hasSavedEarlierFits ? new StateSavedException(0) : null;
    }

    /// <summary>
    /// Returns whether a job saved an earlier step so that a resume skips no batch. An elastic job's save is behind only after a rollback,
    /// which is reported separately.
    /// </summary>
    private bool IsRewound(long? savedStep) => !IsElastic && savedStep < progress.Reached;

    private void ReportFailedStop(Exception error)
    {
        // Rank 0 may be the one that is lost.
        bool reports = idleState.Rank == 0 || error is PeerLostException;
        if (reports && !IsQuiet && Emergency is { } emergency) progress.ReportFailure(emergency.Options, progress.Stored);
    }

    private async Task SaveAfterFailureAsync(Exception error, bool isSound)
    {
        if (Emergency is not { Options: var options } || !progress.HasTrained) return;
        // The other ranks of an elastic job continue after a local failure, and may have excluded this rank, so it must not save.
        bool isLocalFailure = !isSound || error is PeerLostException || (progress.IsInherited && error is not SkeinException);
        if (IsElastic && isLocalFailure && !(idleState.IsHeld && Group!.WorldSize == 1)) return;

        WorkerEvents.Report(WorkerEventKind.Saving);
        fit?.Checkpoints?.Wait();
        long? stored = UnsavedSteps.FindStoredStep(options);
        // One rank lacks the others' generators and residuals, so only the scheduled checkpoints resume bit for bit.
        bool prefersScheduledCheckpoint = !IsElastic && options.EverySteps is not null && stored is not null;
        long? saved = null;
        if (isSound && !prefersScheduledCheckpoint) saved = SaveAlone(error) ?? await SaveWithSurvivorsAsync(error).ConfigureAwait(false);
        stored = saved ?? stored;
        if (!IsQuiet) progress.ReportFailure(options, stored, IsRewound(saved));
        if (stored >= progress.Reached) ReportRollback(stored.Value);
    }

    /// <summary>Saves the state if this rank has all of it. Every survivor tries, and most find the checkpoint written.</summary>
    private long? SaveAlone(Exception cause)
    {
        if (!idleState.IsHeld && !HoldFitState(cause)) return null;
        WorkerEvents.Report(WorkerEventKind.Saving);
        fit?.Checkpoints?.Wait();
        return idleState.Save();
    }

    /// <summary>Makes the fit's state available for a save by this rank alone. Returns false if this rank lacks shards of it.</summary>
    private bool HoldFitState(Exception? cause)
    {
        if (isCaptured || fit is not { HasState: true, Steps: > 0 } || fit.Capture(cause) is not { } snapshot) return false;
        if (snapshot.IsFull) idleState.Hold(Emergency, snapshot.Position, () => new([snapshot.Read()]));
        else if (cause is SkeinException && snapshot.ReadWeights is { } read) HoldWeights(snapshot.Position, read);
        return idleState.IsHeld;
    }

    private void HoldWeights(TrainingPosition position, Func<IReadOnlyList<StateTensor>> read)
    {
        idleState.Hold(Emergency, position, () => new([read()]));
        if (!idleState.IsHeld) return;
        Emergency!.Options.Warn(
            "a shard of the optimizer's state is lost, so only the weights can be saved: a resume starts the optimizer and the choice of "
            + "the best epoch again; --elastic keeps both");
    }

    /// <summary>
    /// Combines and saves sharded state after the wait for replacements has timed out, which happens on all survivors at the same time.
    /// </summary>
    private async Task<long?> SaveWithSurvivorsAsync(Exception error)
    {
        if (!IsElastic || idleState.IsHeld || error is not RendezvousException { InnerException: CollectiveTimeoutException }) return null;
        Control.IsSavingToStop = true;
        try
        {
            await JoinAsync(null, CancellationToken.None).ConfigureAwait(false);
            return null;
        }
        catch (TrainingCanceledException stop)
        {
            return stop.SavedStep;
        }
        catch (Exception second) when (second is SkeinException or InvalidDataException)
        {
            // The first error is the one to report. The writer depends on its peers, but after the exchange any rank can save alone.
            return idleState.Save();
        }
    }

    /// <summary>Lets one survivor write the exchanged state, since the ranks may be too few for a fit. Collective.</summary>
    private TrainingCanceledException SaveAndStop(CancellationToken cancellationToken)
    {
        Control.IsSavingToStop = true;
        long? step = SurvivorsSave.Run(Group!, retained.Exchanged, retained.Emergency);
        idleState.Release();
        return DescribeStop(retained.Exchanged, step, cancellationToken);
    }

    private static TrainingCanceledException DescribeStop(TrainingState? state, long? savedStep, CancellationToken cancellationToken)
    {
        using var none = new SingleProcess();
        var tally = new FitTally(none, isSum: false);
        if (state is not null) tally.Restore(state);
        TrainingPosition position = state is null ? default : EmergencyCheckpoint.PositionOf(state);
        TrainingReport report = tally.Report(position.TotalSteps, position.Epoch) with { End = FitEnd.Cancellation };
        return new($"training was cancelled after step {position.TotalSteps}", report, savedStep, cancellationToken);
    }

    private void RecordProgress() => progress = progress.Inherit(SurvivingStep).Add(fit);
}
