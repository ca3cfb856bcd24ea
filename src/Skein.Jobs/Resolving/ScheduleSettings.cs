using Skein.Training;
using Skein.Workloads;

namespace Skein.Jobs;

/// <summary>Reads the options of the learning-rate schedule, and the others that override a workload's hyperparameters.</summary>
internal static class ScheduleSettings
{
    private const string Constant = "constant", Linear = "linear", Cosine = "cosine";

    /// <summary>Returns the workload's defaults with the job's warm-up, weight decay and gradient clipping.</summary>
    /// <exception cref="UsageException">Two options conflict.</exception>
    public static Hyperparameters Read(JobSpec spec, Hyperparameters defaults)
    {
        int warmup = spec.WarmupSteps ?? defaults.WarmupSteps;
        if (spec.DecaySteps is { } steps)
        {
            if (spec.LrSchedule is null or Constant) throw new UsageException($"--decay-steps needs --lr-schedule {Linear} or {Cosine}");
            if (steps <= warmup)
            {
                throw new UsageException(
                    $"--decay-steps is {steps}, but counts from the start of training, and the warm-up takes {warmup} steps: pass more, or "
                    + "lower --warmup-steps");
            }
        }

        return defaults with
        {
            WarmupSteps = warmup,
            WeightDecay = spec.WeightDecay ?? defaults.WeightDecay,
            MaxGradientNorm = spec.MaxGradientNorm ?? defaults.MaxGradientNorm,
        };
    }

    /// <summary>Returns the learning rate by zero-based step, for a training split of <paramref name="samples"/>.</summary>
    public static Func<long, double> Of(TrainOptions options, long samples)
    {
        // Not limited by --max-steps, so that a run that is stopped and resumed has the rates of an uninterrupted one.
        long steps = options.Spec.DecaySteps ?? options.CountPlannedSteps(samples);
        (double peak, int warmup) = (options.LearningRate, options.Defaults!.WarmupSteps);
        Func<long, long, double>? factor = options.Recipe!.Decay;
        return options.Spec.LrSchedule switch
        {
            Constant => WarmupSchedule.Constant(peak, warmup),
            Linear => WarmupSchedule.Linear(peak, warmup, steps),
            Cosine => WarmupSchedule.Cosine(peak, warmup, steps),
            _ => step => options.Defaults.LearningRateAt(step, peak) * (factor?.Invoke(step, steps) ?? 1),
        };
    }
}
