using Skein.Training.Strategies;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Does the work at a <em>boundary</em> of a <see cref="DistributedLoop"/>, the point between two iterations:
/// <list type="number">
/// <item>Records the boundary as the resume point, the position from which a restored program would continue.</item>
/// <item>Negotiates with the other ranks, unless this iteration's step has shown that they are in sync and have nothing to do.</item>
/// <item>Compares the ranks' weights. Under local SGD, it averages them instead, at the start and the end of every loop.</item>
/// <item>Captures an elastic job's rollback snapshot, saves a checkpoint, and handles requests to stop or resize, if those are due.</item>
/// <item>At the end of an outermost loop, always saves a checkpoint if those are on, and gathers sharded models.</item>
/// </list>
/// </summary>
/// <remarks>
/// To <em>negotiate</em> is to all-gather each rank's next operation and its requests; see <see cref="LoopNegotiator"/>. The ranks always
/// do so at a <em>major</em> boundary: the start or end of a loop, or any boundary between epochs. While a restored program
/// <em>fast-forwards</em> through its loops to the saved position, a boundary only negotiates.
/// </remarks>
internal sealed class LoopBoundaries(LoopJob job, LoopNegotiator negotiator, LoopSteps steps)
{
    private readonly ReplicaWatch replicas = new(job, negotiator);

    private LoopGeneration Generation => job.Generation;

    /// <summary>Whether a request, a checkpoint or a rollback snapshot is waiting for this boundary.</summary>
    private bool IsWorkDue => negotiator.Requests != ControlRequests.None || Generation.IsSaveDue || IsSnapshotDue;

    private bool IsSnapshotDue => Generation.Snapshots is { } snapshots
        && (snapshots.IsEmpty || negotiator.IsSnapshotRequested || snapshots.IsMirrorDue(job.Position.LogicalTime));

    /// <summary>Does the work before the loop's next iteration, or at the loop's end if there is no next iteration. Collective.</summary>
    public void Run(LoopLevel level, bool hasNext)
    {
        bool isMajor = level.Index == 0 || !hasNext || level.Kind == LoopKind.Epochs;
        bool isResumable = Generation.IsRestorable && level.IsResumable && !job.Position.IsFastForwarding;
        if (level.Kind == LoopKind.Epochs && level.Index != LoopPosition.AfterBreak) Generation.Records?.BeginEpoch((int)level.Index);

        job.Data.Record(level);
        replicas.RecordLocalSteps();

        if (!TryNegotiate(level, hasNext, isMajor, isResumable) || job.Position.IsFastForwarding) return;
        job.MayMainBeWriting = false;
        CompareExtraState();
        if (!job.LocalSteps.HaveDiverged) SynchronizeReplicas(level);
        if (!hasNext && level.HasTrained) CompleteWeights(level);
        else if (isMajor) job.LocalSteps.Average();

        if (Generation.IsRestorable) SaveIfPossible(level, hasNext, isMajor, isResumable);
        if (!hasNext && level.Depth == 1 && !job.MustRegroup) EndOutermostLoop(level);
    }

    /// <summary>Ends a loop that has trained, after all ranks have left it with <c>break</c>. Collective.</summary>
    public void CompleteTraining(LoopLevel level)
    {
        CompleteWeights(level);
        if (level.Depth > 1) return;
        // A check repeats the decision to stop after its resume.
        if (job.Checkpoints is not null && job.Probe is null)
        {
            // The negotiation of a break has compared neither the weights nor the registered values.
            replicas.Unify();
            job.Extra.Local.Compare(job.Group, Generation.Strategy, job.Warn);
            bool areAllWithoutGradients = ValueCollectives.AllTrue(job.Group, !job.IsAccumulating);
            SaveFinishedTraining(hasGradients: !areAllWithoutGradients);
        }

        EndOutermostLoop(level);
    }

    // The program may now score its model, or load the best one.
    private void EndOutermostLoop(LoopLevel level)
    {
        job.WholeModels.EndOutermostLoop(level);
        job.ShareSavedFiles();
    }

    private void SaveIfPossible(LoopLevel level, bool hasNext, bool isMajor, bool isResumable)
    {
        // During gradient accumulation, a checkpoint waits for the next step. But no step may follow the end of an outermost loop, whose
        // checkpoint therefore includes the gradients.
        if (AnyRankHasGradients())
        {
            if (!hasNext && level is { Depth: 1, HasTrained: true }) SaveFinishedTraining(hasGradients: true);
            return;
        }

        bool isCancelled = negotiator.Requests.HasFlag(ControlRequests.Cancel);
        // A boundary inside an evaluation is not resumable. But the evaluation may outlast the grace period of a stop signal, so a stop
        // saves the last resume point at once, provided that the weights have not changed since.
        if (isResumable) SaveState(level, hasNext, isMajor);
        else if (isCancelled && Generation.WeightsMatchResumePoint) Generation.SaveAndHandleRequests(hasRequests: true);
    }

    private void SaveFinishedTraining(bool hasGradients)
    {
        Generation.UpdateResumePoint(hasGradients);
        Generation.Snapshots?.Capture(job.Position.LogicalTime, waits: true);
        Generation.SaveFinishedTraining();
    }

    /// <summary>Gives all ranks the same model after a loop that has trained, and checks the final weights. Collective.</summary>
    private void CompleteWeights(LoopLevel level)
    {
        job.Gradients.WarnIfNeverStepped();
        bool isAveraged = job.LocalSteps.HaveDiverged;
        job.LocalSteps.Average();
        foreach (LoopModel model in job.Models.All)
        {
            if (!isAveraged) model.Strategy!.CompleteFit();
            if (level.Depth == 1) model.Strategy!.CheckFinite(LoopRecords.DivergenceRemedy);
        }
    }

    // The weight of a boundary's proposal is the checksum of the rank's registered values.
    private void CompareExtraState()
    {
        bool differ = false;
        foreach (LoopProposal proposal in negotiator.Proposals) differ |= proposal.Weight != negotiator.Selected.Weight;
        if (differ) job.Extra.Local.Compare(job.Group, Generation.Strategy, job.Warn);
    }

    private void SynchronizeReplicas(LoopLevel level)
    {
        replicas.Synchronize(level);
        job.LocalSteps.AcceptWeights();
    }

    /// <summary>
    /// Updates the resume point, and negotiates if necessary. Returns true if all ranks have negotiated this same boundary. Returns false
    /// if no negotiation was needed, or if another rank is elsewhere or has left the loop with <c>break</c>. Collective.
    /// </summary>
    private bool TryNegotiate(LoopLevel level, bool hasNext, bool isMajor, bool isResumable)
    {
        LoopOperation operation = hasNext ? LoopOperation.NextIteration : LoopOperation.EndLoop;
        // If this rank has skipped a step, the other ranks' proposal of that step wins the round. This rank then joins the step's
        // collectives without data, which changes the state, and proposes the boundary again in another round.
        while (true)
        {
            // Ranks of local SGD can compare their weights only between an average and the next step.
            bool comparesWeights = isMajor || (job.LocalSteps.AreActive ? !job.LocalSteps.HaveDiverged : replicas.IsDue(level));
            bool hasWork = Generation.IsRestorable && (isMajor || IsWorkDue);
            // Looking for gradients visits every parameter, so it is skipped if a step has just cleared them and no work is due.
            bool hasGradients = (hasWork || (isResumable && !steps.HasSteppedAll)) && job.IsAccumulating;
            // The main rank may be lost before it has written an epoch's files. An elastic job must then repeat the end of that epoch.
            bool awaitsMainRank = job.IsElastic && level is { Kind: LoopKind.Epochs, HasIterated: true } && Generation.HasState;
            if (isResumable && !hasGradients && !awaitsMainRank) Generation.UpdateResumePoint();

            // The usual case costs no communication: this iteration's step has already negotiated, and nothing is due. A rank that has
            // skipped the step always negotiates here, which matches the other ranks' negotiation of that step. Under local SGD,
            // the ranks negotiate only every few seconds.
            bool isInSync = job.LocalSteps.AreActive && level.HasTrained ? !negotiator.IsCheckDue : steps.HasSteppedAll;
            if (isInSync && !comparesWeights && !hasWork) return false;

            uint checksum = comparesWeights ? replicas.ComputeChecksum() : 0;
            uint extraChecksum = isResumable && job.Group.WorldSize > 1 ? job.Extra.Local.ComputeChecksum() : 0;
            var proposal = new LoopProposal(operation, level.Depth, Weight: extraChecksum, Value: checksum) { HasGradients = hasGradients };
            bool isAccepted = negotiator.NegotiateOnce(proposal);
            if (negotiator.PendingBreak is not null) return false;
            if (isAccepted) return negotiator.IsUnanimous;
        }
    }

    private bool AnyRankHasGradients()
    {
        foreach (LoopProposal proposal in negotiator.Proposals)
        {
            if (proposal.HasGradients) return true;
        }

        return false;
    }

    /// <summary>Captures a rollback snapshot, saves a checkpoint, and handles the ranks' requests, if those are due. Collective.</summary>
    private void SaveState(LoopLevel level, bool hasNext, bool isMajor)
    {
        // The negotiation may have changed the learning-rate schedules.
        Generation.UpdateResumePoint();
        // With a snapshot at every major boundary, a rollback seldom has to leave a loop.
        if (isMajor || IsSnapshotDue) Generation.Snapshots?.Capture(job.Position.LogicalTime, waits: isMajor);
        negotiator.IsSnapshotRequested = false;

        // A checkpoint is allowed between epochs and between training iterations, and at the end of an outermost loop. A resume from the
        // end of an inner loop would run that loop empty, and a resume from the start of an evaluation would skip it.
        bool endsOutermostLoop = !hasNext && level.Depth == 1;
        bool allowsCheckpoint = (level.HasTrained || level.Kind == LoopKind.Epochs) && (hasNext || endsOutermostLoop);
        // A request to save can wait for a better boundary, but a request to stop or resize cannot.
        bool isUrgent = (negotiator.Requests & ~ControlRequests.Save) != ControlRequests.None;
        if (!allowsCheckpoint && !isUrgent) return;
        Generation.SaveAndHandleRequests(hasRequests: negotiator.Requests != ControlRequests.None);
        negotiator.Requests = ControlRequests.None;
        if (endsOutermostLoop && allowsCheckpoint && !job.MustRegroup) Generation.SaveFinishedTraining();
    }
}
