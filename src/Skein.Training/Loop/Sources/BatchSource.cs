using Skein.Training.Data;

namespace Skein.Training;

/// <summary>Supplies the steps of one fit, from a position that checkpoints record. Every rank makes the same calls.</summary>
internal abstract class BatchSource<TBatch>(TrainerState state)
{
    /// <summary>Whether the current epoch is known to have no more steps.</summary>
    public abstract bool IsEpochComplete { get; }

    /// <summary>Where the next fit starts, once this one has ended.</summary>
    public virtual TrainingPosition NextFitStart => state.Position;

    /// <summary>Whether the ranks draw from one shuffled dataset, and so have like samples; after <see cref="Start"/>.</summary>
    public virtual bool MixesSamples => false;

    /// <summary>False if the ranks are known to have different kinds of samples, or to count their steps separately.</summary>
    public virtual bool HasComparableGradients => true;

    /// <summary>Whether all ranks end the fit at the same step, and for the same reason; after <see cref="Start"/>.</summary>
    public virtual bool EndsTogether => true;

    /// <summary>The position that schedules follow. It differs where the trainer's position counts only this rank's steps.</summary>
    public virtual TrainingPosition JobPosition => state.Position;

    protected TrainerState State => state;

    /// <summary>Called first, before the model is attached.</summary>
    public abstract void Open();

    /// <summary>Checks that all ranks have the same data settings, and the same <paramref name="settings"/>.</summary>
    public abstract void CheckSettingsMatch(params (string What, object? Value)[] settings);

    /// <summary>Determines where the fit starts, once any checkpoint is restored. It may move the position.</summary>
    public abstract FitProgress Start(int epochs);

    public abstract bool HasNextEpoch(FitState fit);

    /// <summary>Enumerates the rest of the current epoch, up to the fit's step limit. An item is valid until the next one.</summary>
    public abstract IEnumerable<StepSamples<TBatch>> ReadEpoch(FitState fit);

    /// <summary>Trains the step that <see cref="ReadEpoch"/> has just yielded, and that the step's batch has been moved to.</summary>
    public virtual (StepOutcome Outcome, int LocalSamples) Train(FitState fit, OptimizerStep<TBatch> step) =>
        (step.Run(state.Position), step.Batch.LocalSize);

    /// <summary>Passes that step without training its samples. Returns whether the ranks must then agree on their requests.</summary>
    public virtual bool Skip(FitState fit, OptimizerStep<TBatch> step) => false;

    /// <summary>Called after the fit's last step. Collective.</summary>
    public virtual void Finish(FitState fit) { }

    /// <summary>After a failure, moves the position back before the first batch that this rank's model may lack.</summary>
    public virtual void Rewind(FitState fit, Exception cause) { }

    /// <summary>Lists a few of a worker's training batches again, each as one micro-batch, to measure batch norm statistics.</summary>
    public abstract IEnumerable<StepSamples<TBatch>> ListCalibrationBatches(int worker);

    /// <summary>Frees any batches that were kept, once the fit has ended.</summary>
    public virtual void Close() { }

    /// <summary>Moves the position past a step that has been trained.</summary>
    public virtual void Advance(StepSamples<TBatch> samples) => state.Position = state.Position.Next(samples.GlobalCount);
}

/// <summary>How far a fit has already come when it starts, as after a resume.</summary>
/// <param name="StepsBefore">The steps of all earlier fits.</param>
/// <param name="CompletedEpochs">The epochs of this fit that are complete.</param>
/// <param name="PlannedSteps">The expected number of steps of this fit; null if it is unknown.</param>
internal readonly record struct FitProgress(long StepsBefore, int CompletedEpochs, long? PlannedSteps);
