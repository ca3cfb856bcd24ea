using System.Diagnostics;
using Skein.Core;
using Skein.ParameterServer;
using Skein.Training.Checkpointing;
using Skein.Training.Strategies;
using Skein.Training.Telemetry;

namespace Skein.Training.Loop.BuiltIn;

/// <summary>
/// Decides when a trainer saves a checkpoint, and finds the checkpoint to resume from. <see cref="TrainingCheckpoints"/> does the reading
/// and writing. One instance serves all fits of the trainer.
/// </summary>
/// <remarks>
/// In each fit, <see cref="Open"/> claims the storage and resumes, <see cref="OnStepBoundary"/> saves if the step count or some rank's
/// request calls for it, and <see cref="SaveFinal"/> saves the last step. All ranks save together.
/// <para>A run with automatic checkpoints (<see cref="CheckpointOptions.RetainsHistory"/>) also saves <em>milestones</em>, from which a
/// longer run could continue: one before the learning rate's final decay, and one at the last step. It does so only if it has lasted longer
/// than the checkpoint interval.</para>
/// </remarks>
internal sealed class CheckpointCallback(TrainerState state) : ITrainerCallback
{
    private CheckpointOptions? coordinatorOptions;

    // The step of the checkpoint that only the end of a custom loop has caused, and that no option has asked for.
    private long? loopEndStep;

    /// <summary>The effective settings; null for no checkpoints.</summary>
    public CheckpointOptions? Options { get => (coordinatorOptions ??= CoordinatorCheckpoints.Find(state.Strategy, field)) ?? field; set; }

    /// <summary>The checkpoint storage of the running fit, or of the last fit; null without checkpoints.</summary>
    public TrainingCheckpoints? Current { get; private set; }

    /// <summary>The step at which the last fit ended, if that step is saved.</summary>
    public long? SavedStep { get; private set; }

    /// <summary>Saves this trainer's state without the other ranks; null before the first fit, or without checkpoints.</summary>
    public EmergencyCheckpoint? Emergency { get; private set; }

    /// <summary>The checkpoint statistics of earlier fits, including those of an elastic job's earlier generations.</summary>
    public CheckpointTotals EarlierTotal { get; set; } = new(0, default, null);

    /// <summary>Describes the next fit's data, if a checkpoint may be resumed only with the same data; otherwise null.</summary>
    public Func<SampleOrder>? ExpectedOrder { get; set; }

    /// <summary>The index of the checkpoint to resume from, until the fit starts; otherwise null.</summary>
    public CheckpointIndex? ResumedIndex { get; private set; }

    /// <summary>The checkpoint statistics of all fits so far.</summary>
    public CheckpointTotals Total => Current?.AddTo(EarlierTotal) ?? EarlierTotal;

    // Whether this fit continues an elastic job after a membership change.
    private bool IsLaterGeneration => state.Membership is { IsFirstGeneration: false };

    /// <summary>Opens the storage for a fit, which must dispose it, and looks for a checkpoint to resume from. Collective.</summary>
    public TrainingCheckpoints? Open()
    {
        if (Options is not { } options) return null;
        // A job has already compared its ranks' options. They use rank 0's run directory, which Windows and Linux spell differently.
        bool isOfJob = state.Budget is not null;
        // If only the first rank writes, the other ranks may have any location.
        bool isDefault = options is { IsIntervalOptional: true, Resume: false };
        bool comparesLocation = state.Strategy.Others.Groups.Count > 0 ? !isOfJob && !isDefault : options.Resume;
        TrainingSetupCheck.Check(
            state.Strategy, ("whether to resume", options.Resume), ("the checkpoint to resume from", options.ResumeFrom),
            ("the steps between checkpoints", options.EverySteps), ("the time between checkpoints", options.Interval),
            ("the checkpoint location", comparesLocation ? options.Storage.Name : null));
        SavedStep = null;
        if (!state.Control.IsSupervised) state.Control.IsSavingToStop = false;
        bool isNew = state.IsNew && !IsLaterGeneration;
        (EarlierTotal, Current) = (Total, TrainingCheckpoints.OpenForFit(options, state.Strategy, IsLaterGeneration, isNew));
        try
        {
            Current.ContinueInterval(EarlierTotal);
            Current.Order = ExpectedOrder?.Invoke();
            if (options.Resumes && state.IsNew) ResumeFromLatest();
            return Current;
        }
        catch
        {
            Current.Dispose();
            throw;
        }
    }

    /// <summary>Forgets the last fit's storage, which belongs to a strategy that is being replaced.</summary>
    public void Detach()
    {
        EarlierTotal = Total;
        Current = null;
        Emergency = null;
    }

    /// <summary>Makes the trainer resume from the latest checkpoint, if there is one. Collective.</summary>
    public void ResumeFromLatest()
    {
        if (Current!.FindCheckpointToResume() is not { } checkpoint) return;
        state.Resume(checkpoint.State);
        ResumedIndex = checkpoint.Index;
    }

    /// <summary>Records the sample order in this fit's checkpoints, and warns if the resumed checkpoint had a different order.</summary>
    public void RecordOrder(Func<SampleOrder> order)
    {
        if (Current is null) return;
        Current.Order = order();
        if (state.Strategy.IsMain && ResumedIndex is not null && Current.Order.CreateWarning(ResumedIndex) is { } warning)
        {
            Options!.Warn(warning);
        }
    }

    /// <summary>Prepares for a stop or a failure, after which this rank may have to save without the others.</summary>
    public void OnFitStart(FitContext fit)
    {
        ResumedIndex = null;
        if (Current is null) return;
        Current.ReplaceEarlierRun(fit.Position);
        state.Control.Abandon = fit.Strategy.Others.Abandon;
        state.Control.IsAsynchronous = fit.Strategy.Queue is not null;
        // An elastic job's emergency checkpoint needs the names of the sharded parameters of all ranks.
        HashSet<string> sharded = [];
        if (state.Membership is not null && fit.Strategy.ShardsParameters)
        {
            string[] localNames =
                [.. fit.Strategy.LearnedHolders(fit.Model).SelectMany(static holder => holder.Pieces).Select(static piece => piece.Name)];
            sharded.UnionWith(ValueCollectives.AllGather(fit.Strategy.Others.Groups, localNames).Values.SelectMany(static names => names));
        }

        Emergency = new EmergencyCheckpoint(Options!, Current.CreateIndex, sharded);
    }

    /// <summary>Requests the milestone before the learning rate's final decay.</summary>
    public void OnStepStart(FitContext fit)
    {
        if (Current is null || Options is not { RetainsHistory: true } options) return;
        long samples = fit.Position.TotalSamples;
        // True in the one step that ends less than a batch before the final decay of the learning rate.
        bool beginsDecay = samples <= options.DecayStart - fit.BatchSize && samples > options.DecayStart - (2L * fit.BatchSize);
        if (beginsDecay && Current.HasOutlastedInterval) Current.RequestMilestone(beginsDecay);
    }

    public void OnStepBoundary(FitContext fit)
    {
        if (Current is null) return;
        FitState running = state.Fit!;
        if (running.IsSaveDue || fit.Position.TotalSteps % Options!.EverySteps == 0) Save(running);
        running.IsSaveDue = false;
    }

    /// <summary>Names a checkpoint to roll back to after a divergence, or counts a crash against the resumed checkpoint.</summary>
    public void OnFitInterrupted(FitContext fit, Exception? exception)
    {
        // These public exceptions report a refused update. Their messages must not change, so the advice goes into a warning.
        bool wasRefused = exception is NonFiniteValueException or ParameterServerException { IsDivergence: true };
        if (wasRefused && FindRollbackAdvice() is { } advice) Options!.Warn($"step {fit.Position.TotalSteps + 1} has failed; {advice}");

        // Repeated crashes discard the resumed checkpoint. A lost peer, a storage error or a cancellation is not the checkpoint's fault.
        if (exception is null or SkeinException or OperationCanceledException || IdleState.IsSoundAfter(exception)) return;
        // Finding settings that fit the GPU may take several attempts, which must not discard the checkpoint.
        if (!DeviceOutOfMemoryException.IsCauseOf(exception)) Current?.CountCrash();
    }

    /// <summary>Returns a copy of the error that also names the last finite checkpoint; null if there is no such checkpoint.</summary>
    public DivergenceException? AddRollbackAdvice(DivergenceException error) =>
        FindRollbackAdvice() is { } advice ? new($"{error.Message[DivergenceException.Prefix.Length..]}; {advice}") : null;

    /// <summary>
    /// Saves the fit's last step if that is due, and waits for the storage. A cancelled fit saves if any rank has requested it, and any
    /// other fit if it saves by step count or the step is a milestone. Collective.
    /// </summary>
    public void SaveFinal(FitState fit)
    {
        if (Current is null) return;
        bool isCancelled = fit.End == FitEnd.Cancellation;
        bool isMilestone = !isCancelled && ShouldSaveLastStep(fit);
        if (isMilestone) Current.RequestMilestone(beginsDecay: false);
        bool saves = Options!.EverySteps is not null || isMilestone;
        if (isCancelled)
        {
            // If an evaluation was cancelled, no step has passed this rank's checkpoint request on to the other ranks.
            ControlRequests combined = state.Control.AllReduceRequests(fit.Strategy.Others, fit.ReadLocalRequests() & ControlRequests.Save);
            saves = combined.HasFlag(ControlRequests.Save);
            if (saves) state.Control.IsSavingToStop = true;
        }

        if (saves) Save(fit);
        Current.Complete();
        SavedStep = Current.StoredStep == state.Position.TotalSteps ? state.Position.TotalSteps : null;
    }

    /// <summary>
    /// Saves the last step of a custom training loop, and waits for the storage. A program may end a loop after every epoch, so each such
    /// checkpoint replaces the previous one, unless the job saves by step count. Collective.
    /// </summary>
    public void SaveFinishedLoop(FitState fit)
    {
        if (Current is null) return;
        bool isUnrequested = Options!.EverySteps is null && !Current.HasSaved(state.Position);
        if (isUnrequested && Options.RetainsHistory) Current.RequestMilestone(beginsDecay: false);
        Save(fit);
        SaveFinal(fit);
        if (!isUnrequested || SavedStep is null || Current.IsLatestNonFinite) return;
        if (loopEndStep is { } replaced && state.Strategy.IsMain) Delete(replaced);
        loopEndStep = SavedStep;
    }

    /// <summary>Saves the state after the last fit, unless that fit already did. Collective.</summary>
    public void SaveBetweenFits()
    {
        if (SavedStep == state.Position.TotalSteps) return;
        // These options neither resume nor save periodically, so the storage is locked only for this one checkpoint.
        CheckpointOptions once =
            Options! with { Resume = false, ResumeFrom = null, EverySteps = null, Interval = null, IsSynchronous = true };
        using var last = TrainingCheckpoints.OpenForFit(once, state.Strategy, IsLaterGeneration, isNew: false);
        last.Order = Current!.Order;
        EarlierTotal = Total;
        Current = last;
        last.IsStopping = state.Control.IsSavingToStop;
        last.Save(state.Snapshot, state.Position);
        SavedStep = last.Latest;
    }

    /// <summary>Returns whether the run saves its last step without a request, so that the run can be extended later. Collective.</summary>
    private bool ShouldSaveLastStep(FitState fit)
    {
        if (Options!.SavesLastStep) return true;
        if (!Options.RetainsHistory) return false;
        // Asynchronous workers are certain to end together only if their work comes from one queue.
        bool isAsynchronous = fit.Strategy.Queue is not null;
        if (isAsynchronous) return state.SharedWork is not null && state.AllReduceMax(Current!.HasOutlastedInterval ? 1 : 0) > 0;
        Current!.Wait();
        if (Total is { Written: 0, ResumedFrom: null }) return false;
        // A logical AND over all ranks. Without a process group, only the first rank saves.
        return fit.Strategy.Others.Groups
            .Aggregate(Current.HasOutlastedInterval, static (all, group) => ValueCollectives.AllTrue(group, all));
    }

    private void Delete(long step)
    {
        try
        {
            var folder = new CheckpointFolder(Options!.Storage);
            if (folder.IsCompleted(step)) folder.Delete(step);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            Options!.Warn($"the checkpoint of step {step} could not be deleted: {error.Message}");
        }
    }

    private string? FindRollbackAdvice()
    {
        if (Current is null) return null;
        Current.Wait();
        return new RunHistory(Options!).DescribeLastFinite();
    }

    // A non-finite weight, such as the embedding of a rare token, may never affect the loss. Writing a checkpoint detects it.
    private void CheckLastCheckpoint()
    {
        Current!.Wait();
        if (!Current.IsLatestNonFinite || state.DivergenceRemedy is not { } remedy) return;
        state.Strategy.CheckFiniteParameters($"the checkpoint of step {Current.Latest} is not finite", remedy);
    }

    private void Save(FitState fit)
    {
        if (Current!.HasSaved(state.Position)) return;
        fit.Settle();
        state.Replicas.Verify();
        using (Activity? activity = TrainingInstruments.Activities.StartActivity("checkpoint"))
        {
            StepPhase before = fit.Clock.Enter(StepPhase.Checkpoint);
            CheckLastCheckpoint();
            Current.IsStopping = state.Control.IsSavingToStop;
            state.SharedWork?.Barrier();
            Current.Save(state.Snapshot, state.Position);
            // No worker may train until the state has been copied.
            state.SharedWork?.Barrier();
            fit.Clock.Enter(before);
        }

        foreach (ITrainerCallback callback in fit.Callbacks) callback.OnCheckpoint(fit, state.Position.TotalSteps);
    }
}
