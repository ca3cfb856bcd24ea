using Skein.Training.Optimizers;
using Skein.Training.Reports;
using static TorchSharp.torch;

namespace Skein.Training.Strategies;

/// <summary>
/// Measures the norm of this rank's gradient before the all-reduce, in a few of a trainer's steps. Only these norms can reveal a faulty
/// machine, because the average gives every replica the same error. Not thread-safe.
/// </summary>
/// <remarks>
/// A strategy calls <see cref="Measure"/> after its backward passes. One that reduces gradients during those passes instead calls
/// <see cref="Begin"/>, then <see cref="Add"/> before each reduction, and then <see cref="End"/>. The trainer reads the result after the
/// step.
/// </remarks>
internal sealed class LocalGradientNorm
{
    // A measurement takes a pass over the gradients, and makes the host wait for a GPU. A short run on the CPU gets more of them.
    private const int Interval = 100;
    private const int EarlyInterval = 10, EarlySteps = 1000;

    private bool isMeasuring;
    private double lossScale;
    private double squaredNorm;
    private StepOutcome local;

    /// <summary>Decides whether a step is measured, before its backward passes.</summary>
    public void Begin(TrainingStep step)
    {
        isMeasuring = IsDue(step);
        lossScale = step.Batch?.LossFactor ?? 1;
        squaredNorm = 0;
        local = default;
    }

    /// <summary>Records this rank's loss and weight, after its backward passes.</summary>
    public void End(StepOutcome outcome) => local = outcome;

    /// <summary>Measures a step whose backward passes have left the local gradients in the parameters.</summary>
    public void Measure(TrainingStep step, StepOutcome outcome)
    {
        Begin(step);
        if (isMeasuring) AddDense(step.Parameters.Select(static parameter => parameter.grad));
        End(outcome);
    }

    /// <summary>Returns the last step's measurement, and clears it; null if that step was not measured.</summary>
    public LocalGradient? ReadAndReset(int modelPart)
    {
        bool hasValue = isMeasuring && local.Weight > 0;
        isMeasuring = false;
        if (!hasValue) return null;
        double norm = Math.Sqrt(squaredNorm) / (local.Weight * lossScale);
        return new(norm, local.Loss / local.Weight, modelPart);
    }

    /// <summary>Adds the dense gradients that are about to be reduced.</summary>
    public void Add(IReadOnlyList<NamedParameter> parameters)
    {
        if (isMeasuring) AddDense(parameters.Select(static entry => entry.Parameter.grad));
    }

    private void AddDense(IEnumerable<Tensor?> gradients)
    {
        IEnumerable<Tensor?> dense = gradients.Where(static gradient => gradient is { is_sparse: false });
        squaredNorm += Gradients.SquaredNorm(dense.Select(static gradient => (gradient, 1.0)));
    }

    /// <summary>Returns whether a step is measured. The same on all ranks.</summary>
    public static bool IsDue(TrainingStep step)
    {
        if (step.Owner.WorldSize == 1 || step.Position is not { } position || step.Parameters.Count == 0) return false;
        long number = position.TotalSteps + 1;
        if (number % Interval == 0) return true;
        return number < EarlySteps && number % EarlyInterval == 0 && HostStaging.IsAddressable(step.Parameters[0]);
    }
}
