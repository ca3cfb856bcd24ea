namespace Skein.Training;

/// <summary>
/// Does the work at a <em>boundary</em> of a <see cref="DistributedLoop"/>, the point between two iterations:
/// <list type="number">
/// <item>Records the boundary as the resume point, the position from which a restored program would continue.</item>
/// <item>Negotiates with the other ranks, unless this iteration's step has shown that they are in sync and have nothing to do.</item>
/// <item>Compares the ranks' weights.</item>
/// <item>Captures an elastic job's rollback snapshot, saves a checkpoint, and handles requests to stop or resize, if those are due.</item>
/// </list>
/// </summary>
/// <remarks>A <em>major</em> boundary is the start or end of a loop, or any boundary between epochs. There all ranks negotiate.</remarks>
internal sealed class LoopBoundaries(LoopJob job, LoopNegotiator negotiator, LoopSteps steps)
{
    private readonly ReplicaWatch replicas = new(job, negotiator);

    private LoopGeneration Generation => job.Generation;

    private bool IsWorkDue => negotiator.Requests != ControlRequests.None || Generation.IsSaveDue || IsSnapshotDue;

    private bool IsSnapshotDue => Generation.Snapshots is { } snapshots
        && (snapshots.IsEmpty || negotiator.IsSnapshotRequested || snapshots.IsMirrorDue(job.Position.LogicalTime));

    /// <summary>Does the work before the loop's next iteration, or at the loop's end if there is no next iteration. Collective.</summary>
    public void Run(LoopLevel level, bool hasNext)
    {
        bool isMajor = level.Index == 0 || !hasNext || level.Kind == LoopKind.Epochs;
        bool isResumable = Generation.IsRestorable && level.IsResumable && !job.Position.IsFastForwarding;
        if (level.Kind == LoopKind.Epochs && level.Index != LoopPosition.AfterBreak) Generation.Records?.BeginEpoch((int)level.Index);

        if (!TryNegotiate(level, hasNext, isMajor, isResumable) || job.Position.IsFastForwarding) return;
        replicas.Synchronize(level, isMajor);
        if (!hasNext) CompleteTraining(level);

        // A saved state would lose accumulated gradients.
        if (!Generation.IsRestorable || AnyRankHasGradients()) return;
        bool isCancelled = negotiator.Requests.HasFlag(ControlRequests.Cancel);
        if (isResumable) SaveState(level, hasNext, isMajor);
        // An evaluation may outlast the grace period of a stop signal, so save the resume point before the evaluation now.
        else if (isCancelled && Generation.WeightsMatchResumePoint) Generation.SaveAndHandleRequests(hasRequests: true);
    }

    /// <summary>Gives all ranks the same model after a loop that has trained, and checks the final weights. Collective.</summary>
    public void CompleteTraining(LoopLevel level)
    {
        if (!level.HasTrained) return;
        foreach (LoopModel model in job.Models.All)
        {
            model.Strategy!.CompleteFit();
            if (level.Depth == 1) model.Strategy.CheckFinite(LoopRecords.DivergenceRemedy);
        }
    }

    /// <summary>
    /// Updates the resume point, and negotiates if necessary. Returns whether all ranks have negotiated this boundary. Collective.
    /// </summary>
    private bool TryNegotiate(LoopLevel level, bool hasNext, bool isMajor, bool isResumable)
    {
        bool comparesWeights = isMajor || replicas.IsDue(level);
        LoopOperation operation = hasNext ? LoopOperation.NextIteration : LoopOperation.EndLoop;
        // A round may make this rank shadow a step that it had skipped, so each round looks at the state again.
        while (true)
        {
            bool hasWork = Generation.IsRestorable && (isMajor || IsWorkDue);
            // Looking for gradients visits every parameter, so it is skipped if a step has just cleared them and no work is due.
            bool hasGradients = (hasWork || (isResumable && !steps.HasSteppedAll)) && job.Models.HaveGradients;
            if (isResumable && !hasGradients) Generation.UpdateResumePoint();
            // A rank that has skipped a step always negotiates here, which matches the other ranks' negotiation of that step.
            if (steps.HasSteppedAll && !comparesWeights && !hasWork) return false;

            uint checksum = comparesWeights ? replicas.ComputeChecksum() : 0;
            var proposal = new LoopProposal(operation, Subject: level.Depth, Value: checksum) { HasGradients = hasGradients };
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

        // A resume from the end of an inner loop would run that loop empty, and a resume from the start of an evaluation would skip it.
        bool endsOutermostLoop = !hasNext && level.Depth == 1;
        bool allowsCheckpoint = (level.HasTrained || level.Kind == LoopKind.Epochs) && (hasNext || endsOutermostLoop);
        // A request to save can wait for a better boundary, but a request to stop or resize cannot.
        bool isUrgent = (negotiator.Requests & ~ControlRequests.Save) != ControlRequests.None;
        if (!allowsCheckpoint && !isUrgent) return;
        Generation.SaveAndHandleRequests(hasRequests: negotiator.Requests != ControlRequests.None);
        negotiator.Requests = ControlRequests.None;
        if (endsOutermostLoop && allowsCheckpoint && !job.MustRegroup) Generation.SaveFinal();
    }
}
