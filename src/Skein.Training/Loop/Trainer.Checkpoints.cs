using System.Diagnostics;
using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Elastic;
using Skein.Training.Telemetry;

namespace Skein.Training;

/// <content>Checkpoints: when they are due, and how a fit goes on from one.</content>
public partial class Trainer<TBatch>
{
    private readonly FitHistory fits = new();
    private TrainingCheckpoints? checkpoints;
    private TrainingState? resumed;
    private CheckpointIndex? resumedIndex;
    private long? savedStep;
    private volatile bool checkpointAsked;
    private Wishes granted;

    // Where the next fit begins, of a training that goes on as if it had never stopped.
    private TrainingPosition begins;
    private bool goesOn;

    /// <summary>When and where to save checkpoints, and whether to resume. Default null: no checkpoints.</summary>
    public CheckpointOptions? Checkpoints { get => WithSettingsOfJob(field); init; }

    /// <summary>The step that the first fit resumed from; null if it did not resume.</summary>
    public long? ResumedFromStep => Saved.ResumedFrom;

    /// <summary>The number of checkpoints completed; known on the first rank.</summary>
    public int CheckpointsWritten => Saved.Written;

    /// <summary>The time that this rank was blocked by checkpoints.</summary>
    public TimeSpan CheckpointPause => Saved.Pause;

    /// <summary>The checkpoints of earlier fits, and of earlier generations' trainers.</summary>
    internal CheckpointTally SavedBefore { get; set; } = new(0, default, null);

    /// <summary>All checkpoints so far.</summary>
    internal CheckpointTally Saved => checkpoints is null
        ? SavedBefore
        : new(SavedBefore.Written + checkpoints.Written, SavedBefore.Pause + checkpoints.Pause,
            checkpoints.ResumedFrom ?? SavedBefore.ResumedFrom);

    /// <summary>True if <see cref="RequestCheckpoint"/> has not been heeded yet.</summary>
    internal bool IsCheckpointAsked => checkpointAsked;

    /// <summary>
    /// Requests a checkpoint after the next step; callable from any thread of any rank. On preemption, call it and then cancel: the fit,
    /// or an evaluation or prediction after it, saves and throws <see cref="TrainingCanceledException"/>.
    /// </summary>
    public void RequestCheckpoint() => checkpointAsked = true;

    /// <summary>Makes ready to save, and finds what to go on from. Collective.</summary>
    /// <returns>Ends it, however the fit ends.</returns>
    private TrainingCheckpoints? BeginCheckpoints()
    {
        if (Checkpoints is not { } options) return null;
        TrainingAgreement.Check(
            Strategy, ("whether to resume", options.Resume), ("the checkpoint to resume from", options.ResumeFrom),
            ("the steps between checkpoints", options.EverySteps),
            // Where the first rank writes alone, the others need not know it.
            ("the checkpoint location", options.Resume || Strategy.Others.Groups.Any() ? options.Storage.Name : null));
        (IsSavingToStop, savedStep) = (false, null);
        bool isSuccessor = Generation is { IsFirst: false }, isNew = !isPrepared && restoring is null;
        (SavedBefore, checkpoints) = (Saved, TrainingCheckpoints.Begin(options, Strategy, isSuccessor, isNew && !isSuccessor));
        if (options.Resumes && isNew) FindCheckpoint();
        return checkpoints;
    }

    /// <summary>Goes on from the latest checkpoint, if there is one. Collective.</summary>
    private void FindCheckpoint()
    {
        if (checkpoints!.Find() is not { } checkpoint) return;
        restoring = resumed = checkpoint.State;
        resumedIndex = checkpoint.Index;
        goesOn = true;
    }

    /// <summary>Ends a fit at once that had ended before the checkpoint was made.</summary>
    /// <returns>How it had ended; null if it had not.</returns>
    private TrainingReport? PassOver(int epochs)
    {
        if (resumed is not null) fits.Restore(resumed);
        if (fits.PassOver(epochs) is not { } fit) return null;
        // Once more for the fit that goes on: its optimizer may have more parameters, and the program may change the model before it.
        if (!fits.IsAhead) restoring = resumed;
        checkpoints?.Complete();
        (TrainingPosition began, begins) = (begins, fit.End);
        var nothing = new FitTally(Strategy, objective.IsSum);
        return nothing.Report(fit.End.TotalSteps - began.TotalSteps, fit.End.Epoch - began.Epoch) with { End = fit.Why };
    }

    /// <summary>Records the order of samples in this fit's checkpoints, and warns if the resumed checkpoint had another.</summary>
    private void CheckSampleOrder(Dataset<TBatch> data, int count)
    {
        if (checkpoints is null) return;
        var order = checkpoints.Order = new SampleOrder(Seed, Shuffle, count, data.Fingerprint());
        if (Strategy.IsMain && resumedIndex is not null && order.WarningAbout(resumedIndex) is { } warning) Checkpoints!.Warn(warning);
    }

    private void BeginTally()
    {
        PrepareEmergency();
        if (resumed is not null) tally!.Restore(resumed);
        (resumed, resumedIndex) = (null, null);
    }

    private Wishes OwnWishes(CancellationToken cancellationToken) =>
        (cancellationToken.IsCancellationRequested || context!.IsStopRequested ? Wishes.Stop : Wishes.None)
        | (checkpointAsked && checkpoints is not null ? Wishes.Save : Wishes.None)
        | (Generation is { HasNewcomers: true } ? Wishes.Meet : Wishes.None);

    /// <summary>Finds out what the ranks want, after a step in which some rank had a wish.</summary>
    /// <returns>Why the fit is to end; null if it goes on.</returns>
    private FitEnd? Heed(CancellationToken cancellationToken)
    {
        if (Callbacks.Count > 0 && LargestOfRanks(context!.IsStopRequested ? 1 : 0) > 0) return FitEnd.Requested;
        if (checkpoints is null && Generation is null) return FitEnd.Cancellation;
        granted = AgreeOnWishes(cancellationToken);
        IsSavingToStop = granted.HasFlag(Wishes.Stop | Wishes.Save);
        if (granted.HasFlag(Wishes.Stop)) return FitEnd.Cancellation;
        Strategy.GoOn();
        return null;
    }

    private Wishes AgreeOnWishes(CancellationToken cancellationToken)
    {
        Wishes own = OwnWishes(cancellationToken);
        // One that comes from now on is for the next step.
        if (own.HasFlag(Wishes.Save)) checkpointAsked = false;
        try
        {
            return Strategy.Others.OfAny(own);
        }
        catch (PeerLostException) when (own.HasFlag(Wishes.Save))
        {
            checkpointAsked = true;
            throw;
        }
    }

    /// <summary>Saves, or makes way for more ranks, once all is done that belongs to a step: an evaluation, an epoch's end.</summary>
    /// <exception cref="RanksHaveComeException">It goes on with more ranks.</exception>
    private void BetweenSteps(FitEnd? end)
    {
        foreach (ITrainerCallback callback in active) callback.OnStepBoundary(context!);
        (Wishes wishes, granted) = (granted, Wishes.None);
        if (wishes.HasFlag(Wishes.Save) || Position.TotalSteps % Checkpoints?.EverySteps == 0) Save();
        if (end is not null || !wishes.HasFlag(Wishes.Meet)) return;
        // From here on one rank's copy stands for all.
        CompareReplicas();
        checkpoints?.Wait();
        throw new RanksHaveComeException();
    }

    private void Save()
    {
        CompareReplicas();
        using Activity? activity = TrainingInstruments.Activities.StartActivity("checkpoint");
        StepPhase before = clock!.Enter(StepPhase.Checkpoint);
        checkpoints!.Save(Memory, Position);
        clock!.Enter(before);
        foreach (ITrainerCallback callback in active) callback.OnCheckpoint(context!, Position.TotalSteps);
    }

    /// <returns>The step of the fit's end, if it is saved.</returns>
    private long? EndCheckpoints(FitEnd? end)
    {
        if (checkpoints is null) return null;
        // A cancellation that has come during an evaluation has had no step in which its wish to save was heard.
        bool saves = end == FitEnd.Cancellation ? AgreeOnWishes(default).HasFlag(Wishes.Save) : Checkpoints!.EverySteps is not null;
        IsSavingToStop |= saves && end == FitEnd.Cancellation;
        if (saves) Save();
        checkpoints.Complete();
        return savedStep = checkpoints.Stored == Position.TotalSteps ? Position.TotalSteps : null;
    }
}

/// <summary>The checkpoints of a training, added up.</summary>
/// <param name="Written">How many have been completed.</param>
/// <param name="Pause">How long training has waited for them.</param>
/// <param name="ResumedFrom">The step of the last one that it has gone on from; null for none.</param>
internal sealed record CheckpointTally(int Written, TimeSpan Pause, long? ResumedFrom);
