namespace Skein.Training;

/// <summary>
/// Measures a job's fit in samples, so that it ends at the same sample, and continues its schedule, after its batch size has changed.
/// </summary>
/// <param name="samples">The number of samples after which training ends; null if the epochs decide.</param>
/// <param name="lastStep">An earlier end, as one of the <see cref="ScheduledSteps"/>; or null.</param>
internal sealed class FitBudget(long? samples, long? lastStep = null)
{
    /// <summary>The number of steps of the whole fit, had all its batches been of the current size.</summary>
    public long ScheduledSteps { get; private set; }

    /// <summary>The difference between a step's place among the <see cref="ScheduledSteps"/> and its actual number.</summary>
    public long StepShift { get; private set; }

    /// <summary>The actual number of the last step. A limit on the steps only interrupts the fit, and does not change it.</summary>
    public long LastStep => Math.Min(ScheduledSteps, lastStep ?? long.MaxValue) - StepShift;

    /// <summary>The <see cref="LastStep"/>; null if the epochs decide.</summary>
    public long? EndStep => samples is null && lastStep is null ? null : LastStep;

    /// <summary>Counts the steps that are left after a position.</summary>
    public void Recalculate(TrainingPosition position, int epochs, int epochLength, int batchSize)
    {
        long end = Math.Min((long)epochs * epochLength, samples ?? long.MaxValue);
        long stepsLeft = new StepPositions(position, epochLength, batchSize).CountStepsTo(end);
        ScheduledSteps = new StepPositions(default, epochLength, batchSize).CountStepsTo(end);
        StepShift = ScheduledSteps - stepsLeft - position.TotalSteps;
    }
}
