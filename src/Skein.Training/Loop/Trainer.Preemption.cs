using Skein.Training.Checkpointing;

namespace Skein.Training;

/// <content>Saving on cancellation when there is no next step to do it in: after a fit, or after a rank has failed.</content>
public partial class Trainer<TBatch>
{
    /// <summary>Saves this trainer's state without the other ranks; null before the first step, or without checkpoints.</summary>
    internal EmergencyCheckpoint? Emergency { get; private set; }

    /// <summary>True once the ranks have agreed to save and stop, whichever of them asked.</summary>
    internal bool IsSavingToStop { get; private set; }

    /// <summary>
    /// Ends the job if any rank's token is cancelled, after writing the checkpoint that <see cref="RequestCheckpoint"/> asked for. Fits,
    /// evaluations and predictions do this themselves; call it on every rank after other long work that follows a fit.
    /// </summary>
    /// <exception cref="TrainingCanceledException">A token is cancelled, and the last fit is saved.</exception>
    /// <exception cref="OperationCanceledException">A token is cancelled, and nothing was saved.</exception>
    public Task ThrowIfCanceledAsync(CancellationToken cancellationToken) => Run<bool>(
        "cancel",
        () => LargestOfRanks(cancellationToken.IsCancellationRequested ? 1 : 0) > 0 ? throw Canceled("the job", cancellationToken) : false,
        cancellationToken);

    /// <summary>Collective.</summary>
    private void PrepareEmergency()
    {
        if (checkpoints is null) return;
        string[] own = Generation is null || !Strategy.DividesParameters
            ? []
            : [.. Strategy.Layout.Holders(model).SelectMany(static holder => holder.Pieces).Select(static piece => piece.Name)];
        IEnumerable<string> all = Generation is null || !Strategy.DividesParameters
            ? own
            : Agreement.Gather(Strategy.Others.Groups, own).All.SelectMany(static names => names);
        Emergency = new EmergencyCheckpoint(Checkpoints!, checkpoints.Describe, all.ToHashSet());
    }

    /// <summary>Saves the last fit if any rank asked for that, once all ranks know of a cancellation. Collective.</summary>
    /// <returns>The exception to throw.</returns>
    private OperationCanceledException Canceled(string what, CancellationToken cancellationToken)
    {
        string message = $"{what} was cancelled";
        if (Emergency is null || !HasState || LargestOfRanks(checkpointAsked ? 1 : 0) == 0) return new(message, cancellationToken);
        (IsSavingToStop, checkpointAsked) = (true, false);
        if (savedStep != Position.TotalSteps)
        {
            // Neither resuming nor periodic, so that the storage is locked only for this one checkpoint.
            CheckpointOptions once = Checkpoints! with { Resume = false, ResumeFrom = null, EverySteps = null, IsSynchronous = true };
            using var last = TrainingCheckpoints.Begin(once, Strategy, Generation is { IsFirst: false }, isNew: false);
            (last.Order, SavedBefore, checkpoints) = (checkpoints!.Order, Saved, last);
            last.Save(Memory, Position);
            savedStep = last.Latest;
        }

        // Without a process group only the first rank writes, and the others must not exit before it is done.
        long step = LargestOfRanks(Strategy.IsMain && savedStep == Position.TotalSteps ? Position.TotalSteps : -1);
        return step < 0 ? new OperationCanceledException(message, cancellationToken) : Stopped(message, step, cancellationToken);
    }

    /// <summary>Saves this rank's replica, if the job was about to save and stop when another rank failed.</summary>
    /// <returns>The exception to throw in place of the failure; null if nothing was saved.</returns>
    private TrainingCanceledException? SaveAlone(CancellationToken cancellationToken)
    {
        bool isAsked = IsSavingToStop || (checkpointAsked && cancellationToken.IsCancellationRequested);
        bool hasReplica = HasState && Strategy.IsConsistent && !Strategy.DividesParameters && Strategy is not IServedModel
            && Strategy.Others.Groups.Any() && (VerifyReplicas is null || comparedAfter == Position.TotalSteps);
        // The survivors of an elastic job combine their states first.
        if (!isAsked || !hasReplica || Generation is not null || Emergency is null) return null;
        checkpoints!.Wait();
        // The lock chooses among several survivors.
        using IDisposable? held = Checkpoints!.Storage.TryLock();
        return held is not null && Emergency.Write(new TrainingState([Memory()])) is { } step
            ? Stopped("training was cancelled, and a rank failed", step, cancellationToken)
            : null;
    }

    private TrainingCanceledException Stopped(string message, long step, CancellationToken cancellationToken) => new(
        $"{message}; step {step} is saved",
        tally!.Report(Position.TotalSteps, Position.Epoch) with { End = FitEnd.Cancellation, Evaluations = evaluations?.All ?? [] }, step,
        cancellationToken);

    private long LargestOfRanks(long own) => (long)Strategy.Gather([own]).Max(static rank => rank[0]);
}
