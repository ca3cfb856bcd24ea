namespace Skein.Training.CustomLoops;

/// <summary>This rank's part in a step of a <see cref="DistributedLoop"/>.</summary>
/// <param name="Optimizer">The index of the optimizer to step, or <see cref="LoopModels.AllOptimizers"/>.</param>
/// <param name="MaxNorm">The norm to clip each optimizer's gradient to; or null.</param>
/// <param name="Fraction">The weight of this rank's loss in the mean over the global batch, from 0 to 1.</param>
internal readonly record struct UpdatePlan(int Optimizer, double? MaxNorm, double Fraction)
{
    /// <summary>Whether every rank runs the backward pass, as far as this rank knows.</summary>
    public bool RunsOnAllRanks { get; init; } = true;

    /// <summary>
    /// Waits for the negotiation of a step to which ranks have committed. Returns the actual weight of the global batch divided by the
    /// assumed one, or 0 if the step must have no effect.
    /// </summary>
    public Func<double>? Confirm { get; init; }

    /// <summary>Reads the arguments of a step from its proposal.</summary>
    public static UpdatePlan Of(LoopProposal step, double fraction) => new(step.Subject, step.Value > 0 ? step.Value : null, fraction);
}
