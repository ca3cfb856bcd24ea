using Skein.Collectives.Rendezvous;
using Skein.Training.Telemetry;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Decides whether a job resumes from its run's latest checkpoint, or from the one that <see cref="CheckpointOptions.ResumeFrom"/> names.
/// Naming an earlier checkpoint of the same run is a rollback. This class only reads the storage, and does not communicate.
/// </summary>
/// <remarks>
/// The choice depends on what <c>ResumeFrom</c> names:
/// <list type="bullet">
/// <item>Nothing: the run's latest checkpoint is used.</item>
/// <item>Another run's checkpoint: that one is used. With <c>Resume</c>, only until this run has a checkpoint of its own.</item>
/// <item>A step of this run: that one is used. But a restarted job repeats its command, and would lose its progress by rolling back again.
/// So a job with <c>Resume</c>, or one that a launcher has restarted, uses the latest checkpoint if the <see cref="RollbackLog"/> already
/// lists this rollback with the same settings.</item>
/// </list>
/// </remarks>
internal sealed class ResumeChoice(CheckpointOptions options)
{
    private readonly CheckpointFolder folder = new(options.Storage);

    /// <summary>The step of <see cref="CheckpointOptions.ResumeFrom"/>, if that names a checkpoint of this run; otherwise null.</summary>
    public long? RollbackStep => NamesThisRun ? options.ResumeFrom!.NamedStep : null;

    private bool NamesThisRun => options.ResumeFrom?.IsIn(options.Storage) == true;

    // Kubernetes and Slurm restart a job with --resume. A launcher repeats the command unchanged.
    private bool MayBeRestart => options.Resume || (LauncherEnvironment.HasRank() && LauncherEnvironment.Read().Restarts > 0);

    /// <summary>Returns the index of the checkpoint that the options resume; null if there is none.</summary>
    /// <exception cref="InvalidDataException">The named checkpoint is missing or damaged.</exception>
    public CheckpointIndex? FindResumed()
    {
        CheckpointIndex? latest = options.Resumes && PrefersLatest() ? FindLatest(static _ => { }) : null;
        return latest ?? options.ResumeFrom?.Open().Index;
    }

    /// <summary>Returns whether the run's latest checkpoint, if it has one, takes precedence over a named one.</summary>
    public bool PrefersLatest()
    {
        if (options.ResumeFrom is null) return true;
        return RollbackStep is null ? options.Resume : FindEarlierRollback() is not null;
    }

    /// <summary>Returns the requested rollback if an earlier attempt of this job has already made it; otherwise null.</summary>
    public Rollback? FindEarlierRollback()
    {
        if (RollbackStep is not { } step || !MayBeRestart) return null;
        Rollback[] rollbacks = new RollbackLog(options.Storage).Read();
        return Array.FindLast(rollbacks, rollback => rollback.Step == step && rollback.Settings == options.RollbackSettings);
    }

    /// <summary>
    /// Finds the run's latest checkpoint. Returns null instead if a finished run has left only automatic checkpoints (which no user has
    /// asked for), and this job does not continue that run.
    /// </summary>
    /// <inheritdoc cref="CheckpointFolder.FindLatestIntact"/>
    public CheckpointIndex? FindLatest(Action<string> onSkipped, long below = long.MaxValue)
    {
        RepeatedWork.Report(RepeatedWork.CheckpointSearch);
        CheckpointIndex? latest = folder.FindLatestIntact(onSkipped, below);
        if (latest is not { IsAutomatic: true } || NamesThisRun || !folder.IsFinished(latest.Step)) return latest;
        return options.ContinuesFinishedRun?.Invoke(latest) == false && folder.AreAllAutomatic() ? null : latest;
    }

    /// <summary>
    /// Returns the steps to skip (<c>--skip-steps</c>) after a resume: up to the resumed checkpoint those that it records, and after it
    /// those that the run last planned to skip.
    /// </summary>
    public StepRanges FindSkippedSteps(CheckpointIndex resumed)
    {
        var checkpointSkips = StepRanges.Parse(resumed.SkipSteps);
        bool continuesRun = options.Resume || NamesThisRun;
        if (!continuesRun) return checkpointSkips;
        CheckpointIndex? latest = options.ResumeFrom is null ? resumed : FindLatest(static _ => { });
        if (latest is null) return checkpointSkips;
        var runSkips = StepRanges.Parse(new RollbackLog(options.Storage).FindSkippedSteps(latest));
        return checkpointSkips.UpTo(resumed.Step).Union(runSkips.After(resumed.Step));
    }
}
