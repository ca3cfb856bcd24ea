using Skein.Collectives;

namespace Skein.Training;

/// <summary>
/// Brings a program to the place of a restored state. A program that starts again skips the loops that have trained. One that has lost a
/// rank leaves its inner loops, until it is in one that can repeat its way to that place.
/// </summary>
/// <remarks>
/// Some of the program's code runs on the way to that place, and may change the state. The state is therefore restored a second time when
/// the program arrives.
/// </remarks>
internal sealed class LoopRecovery(LoopJob job, LoopNegotiator negotiator)
{
    private readonly LoopPosition position = job.Position;

    /// <summary>Attaches the models at the program's first call that needs them, and recovers if no loop is running. Collective.</summary>
    public void EnsureAttached()
    {
        if (job.HasEnded) throw new InvalidOperationException($"this {nameof(DistributedLoop)} has ended");
        while (position.Current.Depth == 0 && (job.IsRecovering || job.Generation.State is null))
        {
            try
            {
                if (job.MustRegroup) Regroup();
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
    /// Recovers at a boundary. Returns false if the program must leave this loop first, because the state is from outside it. Collective.
    /// </summary>
    public bool TryRewind(LoopLevel level)
    {
        if (job.MustRegroup) Regroup();
        if (!position.IsFastForwarding) Attach();
        if (CanRewind(level)) Attach();
        // Attaching may have fallen back on an older checkpoint.
        if (CanRewind(level))
        {
            position.MoveToTarget(level);
        }
        else if (position.IsFastForwarding)
        {
            if (level.Depth > 1 || position.PrecedesTarget(level)) return false;
            ContinueOutermostLoop(level);
        }

        job.IsUnwinding = false;
        return true;
    }

    /// <summary>Recovers in a program that is leaving its outermost loop, and so cannot repeat it. Collective.</summary>
    public void RecoverDuringBreak()
    {
        if (job.MustRegroup) Regroup();
        RestoreWithoutRewinding(restoresTime: true);
        job.IsUnwinding = false;
        job.Warn($"the program has left its loop during a recovery, so training ends at step {job.Generation.Steps}");
    }

    /// <summary>Follows a seeking program through a boundary. Returns false if it must go on seeking inside the iteration.</summary>
    /// <exception cref="InvalidDataException">The program has other loops than the one that saved the state.</exception>
    public bool TryEndFastForward(LoopLevel level, bool hasNext)
    {
        if (position.HasMissedTarget(level))
        {
            job.Fail(new InvalidDataException(
                $"the program has not reached the loop in which step {job.Generation.Steps} was saved: resume with the same loops, and do not "
                + "let a variable that is missing from ExtraState decide whether one runs"));
        }

        if (!position.LeadsToTarget(level)) return true;
        if (hasNext && !position.HoldsTarget(level)) return false;
        bool isWithinPass = position.HoldsTarget(level) && level.Index is > 0 and < LoopPosition.AfterBreak;
        if (isWithinPass && position.TargetFingerprint != level.Fingerprint)
        {
            job.Warn("the data or its order differs from that of the saved pass, so the rest of it may repeat some samples and miss "
                + "others: keep the data, and shuffle with a DataLoader, or shuffle a copy of the samples with torch's own generator");
        }

        EndFastForward(restoresTime: true);
        if (hasNext) ReportUnrestoredVariables();
        return true;
    }

    // A forgotten counter that decides when to step or to stop would change the model, and nothing else can show that.
    private void ReportUnrestoredVariables()
    {
        string exceptions = job.Extra.Names.Count == 0 ? "" : $", except {string.Join(", ", job.Extra.Names)}";
        job.Inform($"the program's own variables are not restored{exceptions}: register every counter, sum or best value that "
            + "training depends on, as in loop.ExtraState.Register(() => count)");
    }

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

    // No loop surrounds this one, so the program cannot go back before it.
    private void ContinueOutermostLoop(LoopLevel level)
    {
        if (level.HasTrained)
        {
            job.Fail(new InvalidOperationException("the surviving state is from an earlier loop, so this process must start again"));
        }

        RestoreWithoutRewinding(restoresTime: false);
        if (level.Index > 0) job.Warn("a rank was lost during an evaluation outside Epochs, so its metrics miss or repeat some samples");
    }

    private void RestoreWithoutRewinding(bool restoresTime)
    {
        // The program may have stepped its schedulers since the state was saved.
        double[][] schedules = [.. job.Models.Optimizers.Select(static optimizer => optimizer.Schedule.Read())];
        Attach();
        if (position.IsFastForwarding) EndFastForward(restoresTime);
        foreach ((LoopOptimizer optimizer, double[] values) in job.Models.Optimizers.Zip(schedules)) optimizer.Schedule.Write(values);
    }

    private void EndFastForward(bool restoresTime)
    {
        negotiator.Negotiate(LoopOperation.AwaitFastForward);
        if (!position.IsTargetInFirstLoop) job.Generation.RestoreAgain();
        position.EndFastForward(restoresTime);
        job.Generation.Start();
    }
}
