namespace Skein.Training;

/// <summary>Describes a completed epoch. Passed to <see cref="Trainer{TBatch}.EpochCompleted"/> on the training thread.</summary>
/// <param name="Epoch">Its number, from 0, counted over all fits of the trainer.</param>
/// <param name="Steps">The number of steps done in this fit.</param>
/// <param name="Loss">
/// The mean loss over the epoch's steps in this fit. With strategies whose ranks train independently, this rank's loss only.
/// </param>
public readonly record struct EpochInfo(int Epoch, long Steps, double Loss);

/// <summary>
/// Describes an evaluation during a fit. Passed to <see cref="Trainer{TBatch}.EvaluationCompleted"/> on the training thread.
/// </summary>
/// <param name="Step">The number of steps done in this fit.</param>
/// <param name="Epoch">The epoch of the last of them, from 0, counted over all fits of the trainer.</param>
/// <param name="Report">The evaluation results.</param>
/// <param name="Value">The monitored metric (<see cref="Validation{TBatch}.Value"/>), the same on every rank.</param>
/// <param name="IsBest">Whether this is the best evaluation of the fit so far.</param>
public sealed record EvaluationInfo(long Step, int Epoch, EvaluationReport Report, double Value, bool IsBest);

/// <summary>The reason why a fit ended.</summary>
public enum FitEnd
{
    /// <summary>The fit completed all requested epochs.</summary>
    Epochs,

    /// <summary>The fit reached the step limit, <see cref="Trainer{TBatch}.MaxSteps"/>.</summary>
    MaxSteps,

    /// <summary>Early stopping: validation did not improve within <see cref="Validation{TBatch}.Patience"/>.</summary>
    Patience,

    /// <summary>The fit's cancellation token was cancelled on at least one rank.</summary>
    Cancellation,

    /// <summary>A callback called <see cref="FitContext.RequestStop"/> on at least one rank.</summary>
    Requested,

    /// <summary>A callback called <see cref="FitContext.Pause"/>.</summary>
    Paused,
}
