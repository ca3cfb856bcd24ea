using Skein.Training.Strategies;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Brings the program of a <see cref="DistributedLoop"/> to the <em>target</em>, the loop position at which a restored state was saved.
/// There are two cases:
/// <list type="number">
/// <item>A restarted process <em>fast-forwards</em> from the top of the program, and skips the loops that are already trained.</item>
/// <item>A process that has survived the loss of a rank <em>unwinds</em>: it leaves its inner loops, until it is in a loop that contains
/// the target. That loop <em>rewinds</em> to the target's iteration, and the program fast-forwards from there.</item>
/// </list>
/// </summary>
/// <remarks>
/// <see cref="LoopIterations"/> calls this class at the <em>boundaries</em> between iterations, with the <em>level</em>, the progress of
/// the loop in question. A survivor recovers in three steps:
/// <list type="number">
/// <item><see cref="Regroup"/> forms a new process group with the other survivors, and learns the target.</item>
/// <item><see cref="Attach"/> attaches the models to new strategies, and restores the state. A restarted process begins here.</item>
/// <item><see cref="EndFastForward"/> waits at the target for the other ranks, and training continues.</item>
/// </list>
/// <para>
/// Some of the program's code runs on the way to the target, and may change the state. The state is therefore restored a second time when
/// the program reaches the target.
/// </para>
/// </remarks>
internal sealed class LoopRecovery(LoopJob job, LoopNegotiator negotiator)
{
    private readonly LoopPosition position = job.Position;

    /// <summary>
    /// Attaches the models at the program's first call that needs them. Outside all loops, it also completes a recovery. Collective.
    /// </summary>
    public void EnsureAttached()
    {
        if (job.HasEnded) throw new InvalidOperationException($"this {nameof(DistributedLoop)} has ended");
        while (position.Current.Depth == 0 && (job.IsRecovering || job.Generation.State is null))
        {
            try
            {
                if (job.MustRegroup) Regroup();
                // The program is past a loop that it cannot enter again, so only the state can be restored.
                if (job.IsUnwinding && position.LogicalTime > 0) RestoreWithoutRewinding(restoresTime: false);
                else Attach();
                job.IsUnwinding = false;
            }
            catch (SkeinException error)
            {
                job.HandleFailure(error);
            }
        }
    }

    /// <summary>
    /// Recovers at an iteration boundary. Returns false if the target is outside this loop, which the program must leave first. Collective.
    /// </summary>
    public bool TryRewind(LoopLevel level)
    {
        if (job.MustRegroup) Regroup();
        // Attaching restores the state, so it waits until no target is known, or this loop can rewind to the target.
        if (!position.IsFastForwarding || CanRewind(level)) Attach();
        // Checked again, because attaching may have fallen back to an older checkpoint with another target.
        if (CanRewind(level))
        {
            position.MoveToTarget(level);
        }
        else if (position.IsFastForwarding)
        {
            // The target is in another loop. The program gets there by leaving this one, unless the target is in an earlier outermost loop.
            if (level.Depth > 1 || position.PrecedesTarget(level)) return false;
            ContinueOutermostLoop(level);
        }

        job.IsUnwinding = false;
        return true;
    }

    /// <summary>
    /// Recovers while the program is leaving its outermost loop with <c>break</c>, and so cannot repeat that loop. Ends the process if the
    /// recovery would undo steps. Collective.
    /// </summary>
    public void RecoverDuringBreak()
    {
        bool losesSteps = position.Current.HasTrained && job.Generation.Snapshots?.Steps != job.Generation.Steps;
        if (losesSteps) LoopRestart.Fail(job, "the program has left its loop after steps that must be repeated");

        if (job.MustRegroup) Regroup();
        RestoreWithoutRewinding(restoresTime: true);
        job.IsUnwinding = false;
    }

    /// <summary>
    /// Called at each boundary while the program fast-forwards, and ends the fast-forward at the target. Returns false if the target is in
    /// an inner loop of the next iteration.
    /// </summary>
    /// <exception cref="InvalidDataException">The program's loops differ from those of the program that saved the state.</exception>
    public bool TryEndFastForward(LoopLevel level, bool hasNext)
    {
        if (job.Data.ContinueReplay(level, hasNext)) return false;
        if (position.HasMissedTarget(level)) FailWithMissedTarget();

        // A loop that does not contain the target, such as an evaluation on the way, runs as usual.
        if (!position.LeadsToTarget(level)) return true;
        if (hasNext && !position.HoldsTarget(level)) return false;
        bool isWithinPass = position.HoldsTarget(level) && level.Index is > 0 and < LoopPosition.AfterBreak;
        if (isWithinPass && level.Kind == LoopKind.Batches) job.Data.CheckResumedPass(level);

        EndFastForward(restoresTime: true, leavesLoops: !hasNext && level.Depth == 1);
        if (job.Generation.IsResumedByAll) job.Review.ReportResume(isWithinPass && level.Kind == LoopKind.Batches);
        if (level.Index == LoopPosition.AfterBreak && job.Generation.IsResumedByAll)
        {
            job.Inform($"the program had left this loop with break after step {job.Generation.Steps}, so the loop trains no further");
        }

        return true;
    }

    /// <summary>Ends the job, because the program has gone past the target.</summary>
    public void FailWithMissedTarget() => job.Fail(new InvalidDataException(
        $"the program has not reached the loop in which step {job.Generation.Steps} was saved: resume with the same loops, and do not let "
        + "a variable that is missing from ExtraState decide whether one runs"));

    /// <summary>
    /// Returns whether a loop contains the target and may jump to it. An evaluation that has begun may not, because its partial sums are in
    /// the program's variables.
    /// </summary>
    private bool CanRewind(LoopLevel level) =>
        position.LeadsToTarget(level) && (level.HasTrained || level.Kind == LoopKind.Epochs || level.Index == 0);

    private void Regroup()
    {
        job.Regroup();
        negotiator.PendingBreak = null;
        negotiator.Requests = ControlRequests.None;
        position.SetTarget(job.Generation.SurvivingPosition);
    }

    private void Attach()
    {
        if (job.Generation.State is not null) return;
        job.Generation.Attach();
        negotiator.MayLag = job.IsElastic;
    }

    // The target is before this outermost loop, so the program cannot rewind to it. Only an evaluation may continue.
    private void ContinueOutermostLoop(LoopLevel level)
    {
        if (level.HasTrained)
        {
            job.Fail(new InvalidOperationException("the surviving state is from an earlier loop, so this process must start again"));
        }

        RestoreWithoutRewinding(restoresTime: false);
        if (level.Index > 0) job.Warn("a rank was lost during an evaluation outside Epochs, so its metrics miss or repeat some samples");
    }

    /// <summary>Restores the weights and the optimizer state, but leaves the program at its current position. Collective.</summary>
    private void RestoreWithoutRewinding(bool restoresTime)
    {
        // The program may have stepped its schedulers since the state was saved, and will not repeat those steps.
        double[][] schedules = [.. job.Models.Optimizers.Select(static optimizer => optimizer.Schedule.Read())];
        Attach();
        if (position.IsFastForwarding) EndFastForward(restoresTime, leavesLoops: true);
        foreach ((LoopOptimizer optimizer, double[] values) in job.Models.Optimizers.Zip(schedules)) optimizer.Schedule.Write(values);
    }

    /// <summary>Waits until all ranks are at the target, restores the state again, and starts the callbacks. Collective.</summary>
    /// <param name="restoresTime">Whether the count of crossed boundaries, by which ranks compare their progress, is restored too.</param>
    /// <param name="leavesLoops">Whether this rank may run code outside all loops before its next step.</param>
    private void EndFastForward(bool restoresTime, bool leavesLoops)
    {
        negotiator.Negotiate(LoopOperation.AwaitFastForward);
        if (!position.IsTargetInFirstLoop || job.Data.HasReplayed) job.Generation.RestoreAgain();
        job.WholeModels.EndFastForward(leavesLoops);
        position.EndFastForward(restoresTime);
        job.Generation.Start();
        // An elastic job is meant to continue on any number of ranks.
        if (!job.IsElastic) job.Extra.Local.CheckWorldSize(job.RefuseResume);
        job.Extra.Local.WarnIfInexact(job.Generation.Strategy, job.Warn);
    }
}
