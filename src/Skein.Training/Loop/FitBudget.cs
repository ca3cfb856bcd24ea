using Skein.Training.Loop.Sources;

namespace Skein.Training.Loop;

/// <summary>
/// The length of a <c>skein train</c> fit, measured in samples. A job that resumes with another batch size therefore ends at the same
/// sample, and continues its learning-rate schedule at the same point.
/// </summary>
/// <param name="samples">The number of samples after which training ends; null if the number of epochs decides.</param>
/// <param name="lastStep">A scheduled step at which training ends earlier; or null.</param>
/// <param name="decayEnd">The actual step from which the learning rate is 0, so that training ends there at the latest; or null.</param>
/// <remarks>
/// A <em>scheduled step</em> is a step number as if the entire fit had used the current batch size. Schedules use scheduled steps. If a fit
/// of 10,000 samples runs 40 steps of 100 and resumes with batches of 200, it has 50 scheduled steps, of which 30 are left. Actual step 40
/// is then scheduled step 20, so <see cref="StepShift"/> is -20, and <see cref="LastStep"/> is 70.
/// </remarks>
internal sealed class FitBudget(long? samples, long? lastStep = null, long? decayEnd = null)
{
    /// <summary>The number of scheduled steps in the entire fit.</summary>
    public long ScheduledSteps { get; private set; }

    /// <summary>The scheduled number of a step minus its actual number.</summary>
    public long StepShift { get; private set; }

    /// <summary>
    /// The actual number of the last step. The trainer's <c>MaxSteps</c> only interrupts the fit, and does not change this number.
    /// </summary>
    public long LastStep => Math.Min(Math.Min(ScheduledSteps, lastStep ?? long.MaxValue) - StepShift, decayEnd ?? long.MaxValue);

    /// <summary><see cref="LastStep"/>, or null if the number of epochs decides when training ends.</summary>
    public long? EndStep => samples is null && lastStep is null && LastStep != decayEnd ? null : LastStep;

    /// <summary>Computes <see cref="ScheduledSteps"/> and <see cref="StepShift"/> for a fit that continues from a position.</summary>
    public void Recalculate(TrainingPosition position, int epochs, int epochLength, int batchSize)
    {
        long end = Math.Min((long)epochs * epochLength, samples ?? long.MaxValue);
        long stepsLeft = new StepPositions(position, epochLength, batchSize).CountStepsTo(end);
        ScheduledSteps = new StepPositions(default, epochLength, batchSize).CountStepsTo(end);
        StepShift = ScheduledSteps - stepsLeft - position.TotalSteps;

        // A stored run may have trained beyond the decay, and then ends where it is.
        if (decayEnd < position.TotalSteps) decayEnd = position.TotalSteps;
    }
}
