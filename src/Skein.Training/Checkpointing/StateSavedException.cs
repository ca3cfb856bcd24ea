namespace Skein.Training.Checkpointing;

/// <summary>Thrown when a worker was told to stop outside its training loop, and has saved the job's state.</summary>
/// <param name="step">The checkpoint's step; 0 if only preliminary fits, such as cross-validation folds, have been saved.</param>
internal sealed class StateSavedException(long step)
    : OperationCanceledException(step > 0 ? $"training was stopped after step {step}" : "training was stopped before the final fit")
{
    public long Step => step;
}
