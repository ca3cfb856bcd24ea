using Skein.Collectives;
using Skein.Training.Telemetry;

namespace Skein.Training;

/// <summary>
/// Implements the enumerations <c>Epochs</c>, <c>Steps</c> and <c>Batches</c> of <see cref="DistributedLoop"/>. The program's loop body
/// runs at the <c>yield return</c> in <see cref="Run"/>. At the <em>boundary</em> before each iteration, this class:
/// <list type="number">
/// <item>Recovers if an elastic job has lost a rank, which may rewind the loop; see <see cref="LoopRecovery"/>.</item>
/// <item>Ends the loop if another rank has left it with <c>break</c>.</item>
/// <item>Moves the source to the next item.</item>
/// <item>Synchronizes with the other ranks, and saves checkpoints; see <see cref="LoopBoundaries"/>.</item>
/// </list>
/// </summary>
/// <remarks>
/// After a restore, the program <em>fast-forwards</em>: it skips loops that are already trained, and jumps to the iteration of the
/// <em>target</em>, the position at which the state was saved.
/// </remarks>
internal sealed class LoopIterations(LoopJob job, LoopNegotiator negotiator, LoopRecovery recovery, LoopSteps steps)
{
    private readonly LoopPosition position = job.Position;
    private readonly LoopBoundaries boundaries = new(job, negotiator, steps);

    /// <summary>Enumerates one of the program's loops. Collective.</summary>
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
            ExitLoop(level);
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
            // If the enumeration is disposed early without an exception, the program has left the loop with break.
            if (!isComplete && !job.HasEnded && !LoopJob.IsExceptionInFlight) BroadcastBreak(level);
            source.Complete(level);
            ExitLoop(level);
        }
    }

    /// <summary>Does the work between two iterations, and returns whether the loop has another iteration. Collective.</summary>
    private bool CrossBoundary<T>(LoopLevel level, LoopSource<T> source)
    {
        if (position.Current != level)
        {
            job.Fail(new InvalidOperationException(
                "two of the loop's enumerations advance in turn, but they must be nested: combine the sources first, as in "
                + "loop.Batches(first.Zip(second))"));
        }

        // Repeats after a failure or a pause, until the ranks have regrouped and this rank has crossed the boundary.
        while (true)
        {
            try
            {
                if (job.IsRecovering && !recovery.TryRewind(level))
                {
                    // The program must leave this loop. It still gets one iteration, without effect, so that its sums are not empty.
                    return !level.HasIterated && source.MoveTo(level);
                }

                if (negotiator.PendingBreak is not null) return ApplyBreak(level);
                job.Generation.State!.Clock.Enter(StepPhase.Data);
                bool hasNext = level.Index != LoopPosition.AfterBreak && source.MoveTo(level);
                job.Generation.State.Clock.Enter(StepPhase.Other);

                bool isTargetInsideIteration = position.IsFastForwarding && !recovery.TryEndFastForward(level, hasNext);
                if (!isTargetInsideIteration) boundaries.Run(level, hasNext);
                if (negotiator.PendingBreak is not null) return ApplyBreak(level);
                if (job.MustRegroup) continue;

                AdvanceLogicalTime();
                return hasNext;
            }
            catch (SkeinException error)
            {
                job.HandleFailure(error);
            }
        }
    }

    /// <summary>Seeds the random generator and reads the iteration's item. Returns false if this rank skips the iteration.</summary>
    private bool BeginIteration<T>(LoopLevel level, LoopSource<T> source, out T item)
    {
        StepClock? clock = job.Generation.State?.Clock;
        // The program may iterate on a thread that did not inherit the rank's GPU, such as that of a service's request.
        job.Models.SelectGpu();
        level.HasIterated = true;
        job.Generation.IsAtResumePoint = false;
        SeedGenerator(isLocal: level.Kind == LoopKind.Batches, key: 0);
        // The time of the program's code between two loops must not count towards the next step.
        if (level.Index == 0 || level.Kind == LoopKind.Epochs) clock?.ReadAndReset();
        clock?.Enter(StepPhase.Data);
        bool isRead = source.TryRead(level, out item);
        clock?.Enter(StepPhase.Forward);
        return isRead;
    }

    /// <summary>
    /// Makes the other ranks leave the loop too, after the program has left it with <c>break</c> on this rank. Collective.
    /// </summary>
    private void BroadcastBreak(LoopLevel level)
    {
        // During a recovery, an inner loop does nothing here, because the enclosing loop rewinds and repeats it.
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

    /// <summary>
    /// Ends this loop, because some rank has left it or an enclosing loop with <c>break</c>. Always returns false, since there is no next
    /// iteration. Collective.
    /// </summary>
    private bool ApplyBreak(LoopLevel level)
    {
        LoopProposal pendingBreak = negotiator.PendingBreak!.Value;
        // The break stays pending until the program reaches the boundary of the loop that it names.
        if (level.Depth > pendingBreak.Subject) return false;
        if (negotiator.Proposals[0].Operation != LoopOperation.Break && level.HasTrained)
        {
            string ranks = negotiator.FormatRanks(static proposal => proposal.Operation == LoopOperation.Break);
            job.Warn($"only {ranks} left a loop, and the others follow: to stop "
                + "where one process would, decide by a value from Step, Mean or Sum");
        }

        negotiator.PendingBreak = null;
        position.LogicalTime = pendingBreak.LogicalTime + 1;
        level.MoveTo(LoopPosition.AfterBreak, samples: 0);
        if (position.IsFastForwarding && position.LeadsToTarget(level)) recovery.TryEndFastForward(level, hasNext: false);
        negotiator.Negotiate(new LoopProposal(LoopOperation.EndLoop, Subject: level.Depth));
        if (negotiator.IsUnanimous && !position.IsFastForwarding) boundaries.CompleteTraining(level);

        // No checkpoint is written here: a resume repeats the last iterations, and then decides again whether to stop.
        if (job.Generation.IsRestorable && level.HasTrained && level.Depth == 1 && negotiator.IsUnanimous)
        {
            job.Generation.UpdateResumePoint();
            job.Generation.Snapshots?.Capture(position.LogicalTime, waits: true);
        }

        AdvanceLogicalTime();
        return false;
    }

    private void AdvanceLogicalTime()
    {
        position.LogicalTime++;
        steps.BeginIteration();
    }

    private void ExitLoop(LoopLevel level)
    {
        if (job.HasEnded) return;
        job.Generation.IsAtResumePoint = false;
        position.ExitLoop(level);
        if (!level.HasTrained) job.Generation.State?.Clock.ReadAndReset();
        SeedGenerator(isLocal: false, key: -1 - level.Ordinal);
    }

    // Until they have their slices of a batch, the ranks must act like one process, and so draw the same random numbers.
    private void SeedGenerator(bool isLocal, long key)
    {
        if (isLocal || position.BatchSizes is not null) position.SeedLocal(job.Group.Rank, key);
        else position.SeedCommon(key);
    }
}
