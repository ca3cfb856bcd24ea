using Skein.Training.Data;

namespace Skein.Training.Loop.Sources;

/// <summary>
/// Supplies the training loop with the batches of one fit, like a <c>DataLoader</c> that can resume from a checkpoint's position.
/// <see cref="IndexedSource{TBatch}"/> reads a map-style dataset, and <see cref="StreamSource{TBatch}"/> an iterable dataset. Every rank
/// makes the same calls.
/// </summary>
/// <remarks>
/// A fit calls <see cref="Open"/>, <see cref="CheckSettingsMatch"/> and <see cref="Start"/>. While <see cref="HasNextEpoch"/> is true, it
/// enumerates <see cref="ReadEpoch"/>, and for each step calls <see cref="Train"/> or <see cref="Skip"/>, and then <see cref="Advance"/>.
/// It ends with <see cref="Finish"/>, or <see cref="Rewind"/> after a failure, and always with <see cref="Close"/>.
/// </remarks>
internal abstract class BatchSource<TBatch>(TrainerState state)
{
    /// <summary>Whether the current epoch is known to have no more steps.</summary>
    public abstract bool IsEpochComplete { get; }

    /// <summary>The position at which the next fit starts. Valid once this fit has ended.</summary>
    public virtual TrainingPosition NextFitStart => state.Position;

    /// <summary>
    /// Whether the ranks draw from one shuffled dataset, and so have identically distributed samples. Valid after <see cref="Start"/>.
    /// </summary>
    public virtual bool MixesSamples => false;

    /// <summary>
    /// Whether the ranks' local gradients can be compared: false if their data is known to differ, or they count their steps separately.
    /// </summary>
    public virtual bool HasComparableGradients => true;

    /// <summary>Whether all ranks end the fit at the same step, and for the same reason. Valid after <see cref="Start"/>.</summary>
    public virtual bool EndsTogether => true;

    /// <summary>
    /// The global position, which learning-rate schedules follow. It differs from the trainer's position if that counts only this rank's
    /// steps.
    /// </summary>
    public virtual TrainingPosition JobPosition => state.Position;

    protected TrainerState State => state;

    /// <summary>Called first, before the model is attached.</summary>
    public abstract void Open();

    /// <summary>Checks that all ranks have the same data settings, and the same <paramref name="settings"/>.</summary>
    public abstract void CheckSettingsMatch(params (string What, object? Value)[] settings);

    /// <summary>Determines where the fit starts, once any checkpoint is restored. It may move the position.</summary>
    public abstract FitProgress Start(int epochs);

    public abstract bool HasNextEpoch(FitState fit);

    /// <summary>
    /// Enumerates the remaining steps of the current epoch, up to the fit's step limit. An item is valid until the next item is read.
    /// </summary>
    public abstract IEnumerable<StepSamples<TBatch>> ReadEpoch(FitState fit);

    /// <summary>Trains the step that <see cref="ReadEpoch"/> has just yielded, whose samples are already in <c>step.Batch</c>.</summary>
    public virtual (StepOutcome Outcome, int LocalSamples) Train(FitState fit, OptimizerStep<TBatch> step) =>
        (step.Run(state.Position), step.Batch.LocalSize);

    /// <summary>
    /// Skips that step instead of training it. Returns whether the ranks must then synchronize their requests to stop or save.
    /// </summary>
    public virtual bool Skip(FitState fit, OptimizerStep<TBatch> step) => false;

    /// <summary>Called after the fit's last step. Collective.</summary>
    public virtual void Finish(FitState fit) { }

    /// <summary>After a failure, moves the position back before the first batch that this rank's model may lack.</summary>
    public virtual void Rewind(FitState fit, Exception cause) { }

    /// <summary>Lists a few of a worker's training batches again, each as one micro-batch, to measure batch norm statistics.</summary>
    public abstract IEnumerable<StepSamples<TBatch>> ListCalibrationBatches(int worker);

    /// <summary>Frees any cached batches, once the fit has ended.</summary>
    public virtual void Close() { }

    /// <summary>Moves the position past a step that has been trained.</summary>
    public virtual void Advance(StepSamples<TBatch> samples) => state.Position = state.Position.Next(samples.GlobalCount);
}

/// <summary>The progress that a fit has already made when it starts, as after a resume.</summary>
/// <param name="StepsBefore">The steps of all earlier fits.</param>
/// <param name="CompletedEpochs">The epochs of this fit that are complete.</param>
/// <param name="PlannedSteps">The expected number of steps of this fit; null if it is unknown.</param>
internal readonly record struct FitProgress(long StepsBefore, int CompletedEpochs, long? PlannedSteps);
