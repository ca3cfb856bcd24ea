namespace Skein.Training.Checkpointing;

/// <summary>
/// The view that checkpoints have of a <c>skein train</c> job: the options to record, and the checks of those options on a resume.
/// </summary>
internal interface ICheckpointedJob
{
    /// <summary>The values of the options that shape the model, by flag.</summary>
    IReadOnlyDictionary<string, string> Options { get; }

    /// <summary>The values that Skein has chosen for the job, which a resume repeats.</summary>
    string Resolved { get; }

    /// <summary>The <see cref="StepRanges"/> that the job's run skips, which a resume keeps; null for none.</summary>
    string? SkipSteps { get; }

    /// <summary>Returns the advice for returning to a checkpoint, with options that the job accepts; null if it cannot return.</summary>
    string? DescribeRollback(string checkpoint);

    /// <summary>Returns whether this job repeats the command that wrote a checkpoint, instead of extending or changing its run.</summary>
    bool Repeats(CheckpointIndex index);

    /// <summary>Returns whether this job raises a limit of the run that wrote a checkpoint.</summary>
    bool Extends(CheckpointIndex index);

    /// <summary>Returns why a new run replaces the run's latest checkpoint, finished or not; null if it does not.</summary>
    /// <param name="latest">That checkpoint.</param>
    /// <param name="changedRows">Describes how the job's rows differ from the checkpoint's; null if they do not.</param>
    string? ExplainNewRun(CheckpointIndex latest, string? changedRows);

    /// <summary>Throws if a changed option cannot apply to the checkpoint's model. Every rank calls it.</summary>
    /// <returns>A warning about options that apply only from now on; null if none has changed.</returns>
    string? CheckResume(ResumePoint point);
}
