using Skein.Training.Loop;

namespace Skein.Jobs.Resolving.Plan;

/// <summary>
/// The learning rate of each step of a <see cref="TrainingPlan"/>. The warm-up and <c>--decay-steps</c> count optimizer steps. Any other
/// decay counts samples, and so continues after the batch size has changed.
/// </summary>
/// <remarks>
/// After a resume with another batch size or number of workers, the job still trains its <c>--epochs</c> or <c>--tokens</c> within one
/// batch. A default rate is adjusted to the new batch, and the taper counts steps of the new size. A larger budget keeps the run's batch
/// and peak rate, and continues on the longer schedule.
/// </remarks>
/// <param name="plan">The plan.</param>
/// <param name="spec">The job's options.</param>
/// <param name="budget">The fit's length, which the trainer measures before its first step.</param>
internal sealed class RateSchedule(TrainingPlan plan, JobSpec spec, FitBudget budget)
{
    public const string Constant = "constant", Linear = "linear", Cosine = "cosine";

    private readonly Hyperparameters warmup = plan.Choice!.Recipe.Settings with { WarmupSteps = plan.WarmupSteps };

    private Func<long, double> GivenCurve => field ??= CreateGivenCurve();

    /// <summary>Returns the learning rate of a zero-based step.</summary>
    public double ComputeRate(long step)
    {
        if (spec.LrSchedule is not null) return GivenCurve(step);
        double decay = plan.Choice!.Recipe.Decay?.Invoke(Math.Max(0, step + budget.StepShift), budget.ScheduledSteps) ?? 1;
        return warmup.LearningRateAt(step, plan.LearningRate) * decay;
    }

    private Func<long, double> CreateGivenCurve()
    {
        if (spec.DecaySteps is { } steps) return CreateCurve(plan.WarmupSteps, steps);
        long decayStart = LocateWarmupEnd();
        Func<long, double> rising = WarmupSchedule.Constant(plan.LearningRate, plan.WarmupSteps);
        Func<long, double> falling = CreateCurve(decayStart, budget.ScheduledSteps);
        return step => step < plan.WarmupSteps ? rising(step) : falling(Math.Max(step + budget.StepShift, decayStart));
    }

    private Func<long, double> CreateCurve(long warmupSteps, long steps) => spec.LrSchedule switch
    {
        Linear => WarmupSchedule.Linear(plan.LearningRate, warmupSteps, steps),
        Cosine => WarmupSchedule.Cosine(plan.LearningRate, warmupSteps, steps),
        _ => WarmupSchedule.Constant(plan.LearningRate, warmupSteps),
    };

    /// <summary>Returns the end of the warm-up as one of the <see cref="FitBudget.ScheduledSteps"/>.</summary>
    private long LocateWarmupEnd()
    {
        long steps = plan.WarmupSteps;
        long inFirstBatches = steps * (plan.Choice!.FirstBatch ?? plan.BatchSize) / plan.BatchSize;
        // A change of the batch during the warm-up shifts its end like any later step. Otherwise all its steps had the first batch.
        return Math.Clamp(steps + budget.StepShift, Math.Min(steps, inFirstBatches), Math.Max(steps, inFirstBatches));
    }
}
