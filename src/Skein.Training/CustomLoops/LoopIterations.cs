using Skein.Collectives;
using Skein.Training.Telemetry;

namespace Skein.Training;

/// <summary>
/// Runs the program's loops. Everything that a trainer does between its steps happens at the boundaries between their iterations:
/// checkpoints, requests to stop, and recovery.
/// </summary>
internal sealed class LoopIterations(LoopJob job, LoopNegotiator negotiator, LoopRecovery recovery, LoopSteps steps)
{
    private readonly LoopPosition position = job.Position;
    private readonly ReplicaWatch replicas = new(job, negotiator);

    public IEnumerable<T> Run<T>(LoopKind kind, Func<LoopSource<T>> createSource)
    {
        recovery.EnsureAttached();
        LoopLevel level = position.EnterLoop(kind);
        if (!job.IsRecovering && position.IsAlreadyTrained(level))
        {
            if (level is { Kind: LoopKind.Batches, Depth: 1 })
            {
                job.Inform("the passes that are already trained have no batches now: to skip their epochs, count them with loop.Epochs(n)");
            }

            level.HasTrained = true;
            Close(level);
            yield break;
        }

        if (!job.IsRecovering && position.LeadsToTarget(level)) position.MoveToTarget(level);
        using LoopSource<T> source = createSource();
        bool isComplete = false;
        try
        {
            while (CrossBoundary(level, source))
            {
                if (BeginIteration(level, source, out T item)) yield return item;
                level.Advance();
            }

            isComplete = true;
        }
        finally
        {
            if (!isComplete && !job.HasEnded && !LoopJob.IsExceptionInFlight) BroadcastBreak(level);
            source.Complete(level);
            Close(level);
        }
    }

    /// <summary>Returns whether the loop has another iteration, which a recovery may have changed. Collective.</summary>
    private bool CrossBoundary<T>(LoopLevel level, LoopSource<T> source)
    {
        if (position.Current != level)
        {
            job.Fail(new InvalidOperationException(
                "two of the loop's enumerations advance in turn, but they must be nested: combine the sources first, as in "
                + "loop.Batches(first.Zip(second))"));
        }

        while (true)
        {
            try
            {
                // One iteration, even of code that is going to be repeated, keeps the program's sums from being empty.
                if (job.IsRecovering && !recovery.TryRewind(level)) return !level.HasIterated && source.MoveTo(level);
                if (negotiator.PendingBreak is not null) return ApplyBreak(level);
                job.Generation.State!.Clock.Enter(StepPhase.Data);
                bool hasNext = level.Index != LoopPosition.AfterBreak && source.MoveTo(level);
                job.Generation.State.Clock.Enter(StepPhase.Other);
                if (!position.IsFastForwarding || recovery.TryEndFastForward(level, hasNext)) NegotiateBoundary(level, hasNext);
                if (negotiator.PendingBreak is not null) return ApplyBreak(level);
                if (job.MustRegroup) continue;

                position.LogicalTime++;
                steps.BeginIteration();
                return hasNext;
            }
            catch (SkeinException error)
            {
                job.HandleFailure(error);
            }
        }
    }

    private bool BeginIteration<T>(LoopLevel level, LoopSource<T> source, out T item)
    {
        StepClock? clock = job.Generation.State?.Clock;
        // The program may iterate on a thread that did not inherit the rank's GPU, such as that of a service's request.
        job.Models.SelectGpu();
        level.HasIterated = true;
        job.Generation.IsAtResumePoint = false;
        SeedGenerator(isLocal: level.Kind == LoopKind.Batches, key: 0);
        // The next step must not look stalled by the code between two loops.
        if (level.Index == 0 || level.Kind == LoopKind.Epochs) clock?.ReadAndReset();
        clock?.Enter(StepPhase.Data);
        bool isRead = source.TryRead(level, out item);
        clock?.Enter(StepPhase.Forward);
        return isRead;
    }

    /// <summary>Meets the other ranks if they may disagree or have work to do here, and does that work. Collective.</summary>
    private void NegotiateBoundary(LoopLevel level, bool hasNext)
    {
        LoopGeneration generation = job.Generation;
        bool isMajorBoundary = level.Index == 0 || !hasNext || level.Kind == LoopKind.Epochs;
        bool isResumable = generation.IsRestorable && level.IsResumable && !position.IsFastForwarding;
        bool compares = isMajorBoundary || replicas.IsDue(level);
        if (level.Kind == LoopKind.Epochs && level.Index != LoopPosition.AfterBreak) generation.Records?.BeginEpoch((int)level.Index);
        LoopProposal proposal;
        do
        {
            bool hasWork = generation.IsRestorable && (isMajorBoundary || HasWork(generation));
            bool hasGradients = (hasWork || (isResumable && !steps.HasSteppedAll)) && job.Models.HaveGradients;
            if (isResumable && !hasGradients) generation.UpdateResumePoint();
            // A rank that has skipped a step always comes here, and the others meet it in that step.
            if (steps.HasSteppedAll && !compares && !hasWork) return;
            uint checksum = compares ? replicas.ComputeChecksum() : 0;
            proposal = new LoopProposal(hasNext ? LoopOperation.NextIteration : LoopOperation.EndLoop, level.Depth, Value: checksum) { HasGradients = hasGradients };
        }
        while (!negotiator.NegotiateOnce(proposal) && negotiator.PendingBreak is null);

        if (negotiator.PendingBreak is not null || !negotiator.IsUnanimous || position.IsFastForwarding) return;
        replicas.Synchronize(level, isMajorBoundary);
        if (!hasNext) EndTraining(level);
        if (!generation.IsRestorable || AnyRankHasGradients()) return;
        if (isResumable) SaveState(level, hasNext, isMajorBoundary);
        // An evaluation may outlast the grace period, and the mark before it is still valid.
        else if (negotiator.Requests.HasFlag(ControlRequests.Cancel) && generation.WeightsMatchResumePoint) generation.SaveAndHandleRequests(hasRequests: true);
    }

    private bool HasWork(LoopGeneration generation) => negotiator.Requests != ControlRequests.None || generation.IsSaveDue || IsSnapshotDue(generation);

    private bool IsSnapshotDue(LoopGeneration generation) =>
        generation.Snapshots is { } snapshots && (snapshots.IsEmpty || negotiator.IsSnapshotRequested || snapshots.IsMirrorDue(position.LogicalTime));

    private bool AnyRankHasGradients()
    {
        foreach (LoopProposal rank in negotiator.Proposals)
        {
            if (rank.HasGradients) return true;
        }

        return false;
    }

    private void SaveState(LoopLevel level, bool hasNext, bool isMajorBoundary)
    {
        LoopGeneration generation = job.Generation;
        // The meeting may have aligned the schedules.
        generation.UpdateResumePoint();
        // With a point at every edge, a recovery seldom has to leave a loop.
        if (isMajorBoundary || IsSnapshotDue(generation)) generation.Snapshots?.Capture(position.LogicalTime, waits: isMajorBoundary);
        negotiator.IsSnapshotRequested = false;

        // A resume from the end of an inner loop would run that loop empty, and one from the start of an evaluation would skip it.
        bool isLast = !hasNext && level.Depth == 1;
        bool suitsCheckpoint = (level.HasTrained || level.Kind == LoopKind.Epochs) && (hasNext || isLast);
        bool isUrgent = (negotiator.Requests & ~ControlRequests.Save) != ControlRequests.None;
        if (!suitsCheckpoint && !isUrgent) return;
        generation.SaveAndHandleRequests(hasRequests: negotiator.Requests != ControlRequests.None);
        negotiator.Requests = ControlRequests.None;
        if (isLast && suitsCheckpoint && !job.MustRegroup) generation.SaveFinal();
    }

    /// <summary>Gives all ranks the same model after a loop that has trained. Collective.</summary>
    private void EndTraining(LoopLevel level)
    {
        if (!level.HasTrained) return;
        foreach (LoopModel model in job.Models.All)
        {
            model.Strategy!.CompleteFit();
            if (level.Depth == 1) model.Strategy.CheckFinite(LoopRecords.DivergenceRemedy);
        }
    }

    /// <summary>Takes the other ranks along after a <c>break</c>. Collective.</summary>
    private void BroadcastBreak(LoopLevel level)
    {
        // An outer loop recovers, and repeats this one.
        while (!job.IsRecovering || level.Depth == 1)
        {
            try
            {
                if (job.IsRecovering) recovery.RecoverDuringBreak();
                if (negotiator.Negotiate(new LoopProposal(LoopOperation.Break, level.Depth))) negotiator.PendingBreak = negotiator.Selected;
                ApplyBreak(level);
                return;
            }
            catch (SkeinException error)
            {
                job.HandleFailure(error);
            }
        }
    }

    /// <summary>Ends a loop because a rank has left it, or one around it. Returns false, for the lack of another iteration.</summary>
    private bool ApplyBreak(LoopLevel level)
    {
        LoopProposal leaving = negotiator.PendingBreak!.Value;
        if (level.Depth > leaving.Subject) return false;
        if (negotiator.Proposals[0].Operation != LoopOperation.Break && level.HasTrained)
        {
            job.Warn($"only {negotiator.FormatRanks(static rank => rank.Operation == LoopOperation.Break)} left a loop, and the others follow: to stop "
                + "where one process would, decide by a value from Step, Mean or Sum");
        }

        negotiator.PendingBreak = null;
        position.LogicalTime = leaving.LogicalTime + 1;
        level.MoveTo(LoopPosition.AfterBreak, 0);
        if (position.IsFastForwarding && position.LeadsToTarget(level)) recovery.TryEndFastForward(level, hasNext: false);
        negotiator.Negotiate(new LoopProposal(LoopOperation.EndLoop, level.Depth));
        if (negotiator.IsUnanimous && !position.IsFastForwarding) EndTraining(level);
        // No checkpoint is written here: a resume repeats the last iterations, and then decides again whether to stop.
        bool isResumable = job.Generation.IsRestorable && level.HasTrained && level.Depth == 1 && negotiator.IsUnanimous;
        if (isResumable) job.Generation.UpdateResumePoint();
        if (isResumable) job.Generation.Snapshots?.Capture(position.LogicalTime, waits: true);
        position.LogicalTime++;
        steps.BeginIteration();
        return false;
    }

    private void Close(LoopLevel level)
    {
        if (job.HasEnded) return;
        job.Generation.IsAtResumePoint = false;
        position.ExitLoop(level);
        if (!level.HasTrained) job.Generation.State?.Clock.ReadAndReset();
        SeedGenerator(isLocal: false, key: -1 - level.Ordinal);
    }

    // Until they have their parts of a batch, the ranks must act like one process, and so draw the same numbers.
    private void SeedGenerator(bool isLocal, long key)
    {
        if (isLocal || position.BatchSizes is not null) position.SeedLocal(job.Generation.Group.Rank, key);
        else position.SeedCommon(key);
    }
}
