using Skein.Core;
using Skein.Core.Notices;
using Skein.Training.Checkpointing;

namespace Skein.Training.Elastic;

/// <summary>
/// Compares how far a job has trained with its checkpoints, and tells the user what an early end has saved or lost. The
/// <see cref="Supervisor"/> updates the record with <see cref="Inherit"/> and <see cref="Add"/>, and calls a <c>Report</c> method when the
/// job fails or is cancelled. Immutable.
/// </summary>
/// <param name="Reached">The last step whose state this rank has held.</param>
/// <param name="Resumed">The step of the checkpoint that the job began with, or 0.</param>
/// <param name="Stored">The last step that this rank knows to be in the job's checkpoints, or 0.</param>
internal sealed record UnsavedSteps(long Reached, long Resumed, long Stored)
{
    private const string Failure = "training cannot continue";

    /// <summary>Whether this rank has only received the state, and has run no fit with it.</summary>
    public bool IsInherited { get; private init; } = true;

    /// <summary>Whether the job has completed a step since it started or resumed.</summary>
    public bool HasTrained => Reached > Resumed;

    /// <summary>Returns the record after other ranks have sent a state of the given step; null means that they have sent none.</summary>
    public UnsavedSteps Inherit(long? step) => this with { Reached = step ?? Reached };

    /// <summary>Returns the record with the steps that a fit has reached, resumed from and stored.</summary>
    public UnsavedSteps Add(IFit? fit) => fit is not { HasState: true }
        ? this
        : new(fit.Steps, fit.Checkpoints?.ResumedFrom ?? Resumed, fit.Checkpoints?.StoredStep ?? Stored) { IsInherited = false };

    /// <summary>Returns the latest step in the storage; null if there is none, or it cannot be read.</summary>
    public static long? FindStoredStep(CheckpointOptions options)
    {
        try
        {
            return new CheckpointFolder(options.Storage).FindLatestIntact(static _ => { })?.Step;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or InvalidDataException)
        {
            // The job's own error is the one to report.
            return null;
        }
    }

    /// <summary>
    /// Warns if a failure had moved the job back from step <paramref name="furthest"/>, and the job has stopped at step
    /// <paramref name="saved"/> before it caught up.
    /// </summary>
    public static void ReportRollback(CheckpointOptions options, long furthest, long saved)
    {
        if (saved >= furthest) return;
        string lost = new UnsavedSteps(furthest, 0, saved).DescribeLoss(saved);
        options.Warn($"step {saved} is saved, but training had reached step {furthest} before a worker failed, so {lost}");
    }

    /// <summary>Reports that a job which cannot continue is saved, or how many steps are lost.</summary>
    /// <param name="options">The job's checkpoint settings.</param>
    /// <param name="stored">The step that can be resumed; null or 0 if there is none.</param>
    /// <param name="isRewound">
    /// Whether the save has succeeded, but under an earlier step number: the first step that some worker had not finished or shared.
    /// </param>
    public void ReportFailure(CheckpointOptions options, long? stored, bool isRewound = false)
    {
        if (!HasTrained) return;
        string message = $"{Failure}, but step {stored} is saved in {options.Storage.Name}, and can be resumed";
        if (isRewound)
        {
            message += $"; {DescribeRewind()}";
        }
        else if (stored is null || stored < Reached)
        {
            string lost = DescribeLoss(stored ?? 0);
            string remedy = stored > 0
                ? $"--resume continues from the checkpoint of step {stored}, so {lost}"
                : $"this host has no checkpoint yet, so {lost}; --checkpoint-interval sets the time between checkpoints";
            message = $"{Failure}, and step {Reached} could not be saved: {remedy}";
        }

        options.Warn(message);
        WorkerEvents.Report(WorkerEventKind.LastSave, message);
    }

    /// <summary>Warns of any steps that a cancellation without a save has lost.</summary>
    /// <param name="options">The job's checkpoint settings.</param>
    /// <param name="isTerminated">Whether the job has had a signal, and so has tried to save.</param>
    public void ReportCancellation(CheckpointOptions options, bool isTerminated)
    {
        if (Reached <= Math.Max(Stored, Resumed)) return;
        string advice = isTerminated
            ? "a second signal or the end of --grace cuts the save short, so allow it more time, or set --checkpoint-interval"
            : "request a checkpoint before you cancel";
        string remedy = Stored > 0 ? $"--resume continues from the checkpoint of step {Stored}" : advice;
        options.Warn($"training was cancelled after step {Reached} without a checkpoint, so {DescribeLoss(Stored)}: {remedy}");
        WorkerEvents.Report(WorkerEventKind.Cancelled);
    }

    /// <summary>Explains why a successful save is of an earlier step than the last one.</summary>
    public string DescribeRewind() =>
        $"training had reached step {Reached}, and a resume repeats only the work that was unfinished or unshared";

    private string DescribeLoss(long stored)
    {
        long lost = Reached - Math.Max(stored, Resumed);
        return $"{Plural.Count(lost, "step")} {Plural.Choose(lost, "is", "are")} lost";
    }
}
