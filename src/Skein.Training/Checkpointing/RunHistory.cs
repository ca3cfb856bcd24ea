using Skein.Core.Notices;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Records in a run's storage how a job starts: by rolling back to an earlier checkpoint, by continuing from the latest one, or by starting
/// a new run. A rollback or a new run <em>supersedes</em> checkpoints: they stay in the storage, but a resume skips them. Only one rank
/// uses this class.
/// </summary>
/// <remarks>
/// With <c>--resume</c>, a repeated rollback command continues from its latest checkpoint. It may count as a new rollback if
/// <c>--skip-steps</c>, an optimizer setting, the schedule, the batch size or the precision has changed.
/// </remarks>
internal sealed class RunHistory(CheckpointOptions options)
{
    private readonly CheckpointFolder folder = new(options.Storage);
    private readonly RollbackLog log = new(options.Storage);

    /// <summary>Makes a checkpoint the run's latest, and records that, so that a restart of the job does not do it again.</summary>
    public void RollBackTo(long step)
    {
        // The record is last, so that a restart completes an interrupted rollback.
        long[] later = folder.RollBackTo(step);
        RecordRollback(step, fromStep: later.LastOrDefault(step));
        if (later.Length == 0) return;
        options.Warn(
            $"{Plural.Count(later.Length, "later checkpoint")} in {options.Storage.Name}, up to step {later[^1]}, "
            + $"{Plural.Choose(later.Length, "is", "are")} now superseded: resuming skips them, "
            + "and this run may overwrite or rotate them once it reaches their steps");
    }

    /// <summary>Records any new steps to skip, and says why a requested rollback is not made.</summary>
    public void ContinueFrom(CheckpointIndex latest)
    {
        if (new ResumeChoice(options).FindEarlierRollback() is { } earlier && earlier.Step < latest.Step)
        {
            options.Warn(
                $"the run was already rolled back to step {earlier.Step} at {earlier.Time:u}, so it continues from step {latest.Step}: "
                + "to go back again, run the command without --resume, or change --skip-steps or --learning-rate");
        }

        if (options.Job is { } job && job.SkipSteps != log.FindSkippedSteps(latest)) RecordRollback(latest.Step, fromStep: latest.Step);
    }

    /// <summary>Supersedes all checkpoints for a new run. They stay for now, in case the user has only forgotten to resume.</summary>
    public void StartOver()
    {
        log.Clear();
        // An attempt that saved nothing may have superseded them already.
        long last = folder.FindLatestStep() ?? 0;
        folder.RollBackTo(0);
        if (last == 0) return;
        options.Warn(
            "a new run starts, and will replace the automatic checkpoints of an earlier one: to continue that run instead, stop this job "
            + $"and pass --resume-from {options.Storage.Name}/{CheckpointFolder.NameOf(last)}");
    }

    /// <summary>Returns advice that names the latest checkpoint with finite weights; null if none can be found.</summary>
    public string? DescribeLastFinite()
    {
        try
        {
            IEnumerable<long> steps = folder.Steps().Where(step => !folder.IsSuperseded(step));
            if (steps.Select(folder.TryRead).FirstOrDefault(static index => index is { IsNonFinite: false }) is not { } finite) return null;
            string name = $"{options.Storage.Name}/{CheckpointFolder.NameOf(finite.Step)}";
            return options.Job?.DescribeRollback(name) ?? $"the last finite checkpoint is {name}";
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // The divergence is the error to report.
            return null;
        }
    }

    private void RecordRollback(long step, long fromStep) =>
        log.Add(new(step, fromStep, options.Clock.GetUtcNow(), options.RollbackSettings, options.Job?.SkipSteps));
}
