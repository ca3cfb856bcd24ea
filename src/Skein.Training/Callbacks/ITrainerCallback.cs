namespace Skein.Training;

/// <summary>
/// Extends a trainer's loop (<see cref="Trainer{TBatch}.Callbacks"/>). Implement only the methods that you need. They are called on the
/// training thread of every rank, in list order; an exception ends the fit.
/// </summary>
/// <remarks>
/// An elastic job starts a new fit for each set of ranks. In a resumed program, fits that had already finished call no callbacks.
/// </remarks>
public interface ITrainerCallback
{
    /// <summary>Called before a fit's first step, once the optimizer exists and any checkpoint has been restored.</summary>
    void OnFitStart(FitContext fit) { }

    /// <summary>Called before the forward pass of each step.</summary>
    void OnStepStart(FitContext fit) { }

    /// <summary>Called after each optimizer step, once <see cref="FitContext.Position"/> has advanced.</summary>
    void OnStepEnd(FitContext fit, StepInfo info) { }

    /// <summary>Called after each validation, while the model still has the evaluated parameters.</summary>
    void OnEvaluation(FitContext fit, EvaluationInfo evaluation) { }

    /// <summary>Called after each epoch, following that epoch's validation.</summary>
    void OnEpochEnd(FitContext fit, EpochInfo epoch) { }

    /// <summary>
    /// Called between steps, after any validation and epoch end, and just before a checkpoint that is due. With streams, whose end is
    /// not known in advance, it is called both before and after an epoch's end.
    /// </summary>
    void OnStepBoundary(FitContext fit) { }

    /// <summary>Called once the state has been copied for a checkpoint, which may still be being written in the background.</summary>
    /// <param name="fit">The running fit.</param>
    /// <param name="totalSteps">The checkpoint's step, counted across all fits.</param>
    void OnCheckpoint(FitContext fit, long totalSteps) { }

    /// <summary>Called after the last step, also of a cancelled fit, when all ranks have the final model.</summary>
    void OnFitEnd(FitContext fit, TrainingReport report) { }

    /// <summary>Called instead of <see cref="OnFitEnd"/> if the fit is interrupted. It must not communicate with other ranks.</summary>
    /// <param name="fit">The interrupted fit.</param>
    /// <param name="exception">The failure; null if an elastic job is re-forming its group to admit new ranks.</param>
    void OnFitInterrupted(FitContext fit, Exception? exception) { }
}
