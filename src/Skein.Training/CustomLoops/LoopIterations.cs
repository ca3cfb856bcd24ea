using Skein.Training.Loop;
using Skein.Training.Strategies;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Implements the enumerations <c>Epochs</c>, <c>Steps</c> and <c>Batches</c> of <see cref="DistributedLoop"/>, over which a custom
/// training loop runs its <c>foreach</c> statements. The program's loop body runs at the <c>yield return</c> in <see cref="Run"/>. At the
/// <em>boundary</em> before each iteration, this class:
/// <list type="number">
/// <item>Recovers if an elastic job has lost a rank, which may rewind the loop; see <see cref="LoopRecovery"/>.</item>
/// <item>Ends the loop if another rank has left it with <c>break</c>.</item>
/// <item>Moves the source of the items to the next epoch, step or batch.</item>
/// <item>Synchronizes with the other ranks, and saves checkpoints; see <see cref="LoopBoundaries"/>.</item>
/// </list>
/// </summary>
/// <remarks>
/// <list type="bullet">
/// <item>A <em>level</em> is the progress of one of the nested loops, and the <em>position</em> is that of all of them, such as "epoch 3,
/// batch 17". The <em>logical time</em> counts the boundaries that this rank has crossed.</item>
/// <item>Before each collective, the ranks <em>negotiate</em>: they all-gather proposals that name their next operations. That is how they
/// learn of another rank's <c>break</c>, which is then <em>pending</em> until they have left that loop too.</item>
/// <item>After a restore, the program <em>fast-forwards</em>: it skips the loops that are already trained, and jumps to the iteration of
/// the <em>target</em>, the position at which the state was saved.</item>
/// <item>The <em>resume point</em> is the latest boundary from which the program could resume.</item>
/// </list>
/// </remarks>
internal sealed class LoopIterations(LoopJob job, LoopNegotiator negotiator, LoopRecovery recovery, LoopSteps steps, LoopResults results)
{
    private readonly LoopPosition position = job.Position;
    private readonly LoopBoundaries boundaries = new(job, negotiator, steps);

    /// <summary>Whether an outermost loop over epochs or steps has trained and ended.</summary>
    public bool HasTrainedCountedLoop { get; private set; }

    /// <summary>Enumerates one of the program's loops. Only a loop over batches knows its call. Collective.</summary>
    public IEnumerable<T> Run<T>(LoopKind kind, Func<LoopSource<T>> createSource, LoopCall call = default)
    {
        job.Updates.Settle();
        job.Site?.BeforeLoop(call);
        if (position.Current.Depth == 0) job.Review.BeginOutermostLoop();
        recovery.EnsureAttached();
        results.Checks.FailIfRefused();
        using IDisposable? noAutocast = job.Precision.BeginLoop();
        LoopLevel level = position.EnterLoop(kind);
        // A fast-forward skips a loop that had ended before the save, and jumps ahead in the loop that contains the target.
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
                results.Checks.BeginIteration(level);
                long stepsBefore = job.Generation.Steps;
                if (BeginIteration(level, source, out T item))
                {
                    using IDisposable? autocast = job.Precision.BeginBody(kind);
                    using LoopKernels.Body kernels = job.Kernels.BeginBody();
                    using IDisposable? gpu = job.Gpu.BeginBody(kind);
                    yield return item;
                }

                job.Updates.Settle();
                results.Checks.EndIteration(level, hasStepped: job.Generation.Steps != stepsBefore);
                steps.EndIteration(level);
                level.Advance();
            }

            isComplete = true;
            if (level.Depth == 1) job.Gpu.CheckLabels();
        }
        finally
        {
            // If the enumeration is disposed early without an exception, the program has left the loop with break.
            if (!isComplete && !job.HasEnded && !job.IsExceptionInFlight) BroadcastBreak(level);
            source.Complete(level);
            ExitLoop(level);
            if (!job.HasEnded && !job.IsExceptionInFlight) job.Site?.AfterLoop(call);
        }
    }

    /// <summary>Does the work between two iterations, and returns whether the loop has another iteration. Collective.</summary>
    private bool CrossBoundary<T>(LoopLevel level, LoopSource<T> source)
    {
        job.RecordHandledException();
        if (position.Current != level)
        {
            job.Fail(StopExit.Refuse(new InvalidOperationException(
                "two of the loop's enumerations advance in turn, but they must be nested: combine the sources first, as in "
                + "loop.Batches(first.Zip(second)), and give two loaders the same batch size, and drop_last: true")));
        }

        // Repeats after a failure or a pause, until the ranks have regrouped and this rank has crossed the boundary.
        while (true)
        {
            try
            {
                // 1. Recover.
                if (job.IsRecovering && !recovery.TryRewind(level))
                {
                    // The target is outside this loop, so the program must leave it. A loop that has not iterated yet still gets one
                    // iteration, without effect, so that the program's sums over it are not empty.
                    return !level.HasIterated && source.MoveTo(level);
                }

                // 2. Follow another rank's break.
                if (negotiator.PendingBreak is not null) return ApplyBreak(level);
                // 3. Move to the next item.
                job.Generation.State!.Clock.Enter(StepPhase.Data);
                bool hasNext = level.Index != LoopPosition.AfterBreak && source.MoveTo(level) && job.Probe?.Cuts(level) != true;
                job.Generation.State.Clock.Enter(StepPhase.Other);
                // An epoch's last step waits for the metrics of the evaluation that follows it.
                if (level.HasTrained && (hasNext || level.Depth == 1)) job.Generation.Records?.Flush();

                // 4. Synchronize and save, unless the program is only passing through on its way to a target in an inner loop.
                bool isTargetInsideIteration = position.IsFastForwarding && !recovery.TryEndFastForward(level, hasNext);
                if (!isTargetInsideIteration) boundaries.Run(level, hasNext);
                if (negotiator.PendingBreak is not null) return ApplyBreak(level);
                // The ranks have paused at this boundary to admit new ranks, and must form a new process group.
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
        TensorGarbage.CollectIfAccumulated(job.Models.Gpu);
        bool isRead = source.TryRead(level, out item);
        clock?.Enter(StepPhase.Forward);
        return isRead;
    }

    /// <summary>
    /// Makes the other ranks leave the loop too, after the program has left it with <c>break</c> on this rank. Collective.
    /// </summary>
    private void BroadcastBreak(LoopLevel level)
    {
        job.Updates.Settle();
        job.Gradients.DiscardSetAside();
        // The program has decided by estimates or by steps without effect, and nothing can lead it back into its outermost loop.
        bool mayHaveTrained = level.HasTrained || level.Kind != LoopKind.Batches;
        if (job.IsRecovering && level.Depth == 1 && mayHaveTrained)
        {
            LoopRestart.HandOverState(job, recovery, level);
            LoopRestart.Fail(job, "the program has left its loop in an iteration that must be repeated");
        }

        // During a recovery, an inner loop does nothing here, because the enclosing loop rewinds and repeats it.
        while (!job.IsRecovering || level.Depth == 1)
        {
            try
            {
                if (job.IsRecovering) recovery.RecoverDuringBreak();
                // If another rank's break is selected instead, the negotiator has already made that one pending.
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
        // The subject is the depth of the loop that was left. Loops inside it just end, and the break stays pending.
        if (level.Depth > pendingBreak.Subject) return false;
        if (negotiator.Proposals[0].Operation != LoopOperation.Break && level.HasTrained)
        {
            string ranks = negotiator.FormatRanks(static proposal => proposal.Operation == LoopOperation.Break);
            job.Warn($"only {ranks} left a loop, and the others follow: to stop where one process would, decide by a value from "
                + "Step, Mean or Sum");
        }

        // The other ranks have stepped their schedulers: at the end of this epoch or, under local SGD, in their further steps.
        bool hasLeftEarly = !negotiator.IsUnanimous && negotiator.IsParticipant(negotiator.Proposals[job.Group.Rank]);
        if (hasLeftEarly && (job.LocalSteps.AreActive || level.Kind == LoopKind.Epochs)) negotiator.CountSkippedStep();

        // The ranks may have been in different iterations. All move to the same position, just after the loop.
        negotiator.PendingBreak = null;
        results.Decisions.Undo();
        position.LogicalTime = pendingBreak.LogicalTime + 1;
        level.MoveTo(LoopPosition.AfterBreak, samples: 0);
        if (position.IsFastForwarding && position.LeadsToTarget(level)) recovery.TryEndFastForward(level, hasNext: false);
        // If all ranks end the loop together, they finish its training as they would after its last iteration.
        negotiator.Negotiate(new LoopProposal(LoopOperation.EndLoop, Subject: level.Depth));
        if (negotiator.IsUnanimous && !position.IsFastForwarding && level.HasTrained)
        {
            steps.CatchUp.AlignRanks();
            boundaries.CompleteTraining(level);
        }

        // After an outermost loop, an in-memory snapshot keeps a later failure from rolling back into that loop. No checkpoint is written
        // here: a resume repeats the last iterations, and then decides again whether to stop.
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
        HasTrainedCountedLoop |= level is { Depth: 1, HasTrained: true, Kind: not LoopKind.Batches };
        job.Probe?.ExitLoop(level);
        job.Updates.ExitLoop(level);
        job.Generation.IsAtResumePoint = false;
        position.ExitLoop(level);
        // The time of an evaluation must not count towards the next step.
        if (!level.HasTrained) job.Generation.State?.Clock.ReadAndReset();
        // The code after the loop gets the same random numbers whether the loop ran or was skipped. The key differs for each loop of the
        // enclosing iteration, whose start has used key 0.
        SeedGenerator(isLocal: false, key: -1 - level.Ordinal);
    }

    // Seeds torch's generator from the position. Inside a batch, each rank gets different numbers, as for dropout. Elsewhere the ranks must
    // act like one process, and so draw the same numbers.
    private void SeedGenerator(bool isLocal, long key)
    {
        if (isLocal || position.BatchSizes is not null) position.SeedLocal(job.Group.Rank, key);
        else position.SeedCommon(key);
    }
}
