using Skein.Core.Chaos;
using Skein.Training.Strategies;

namespace Skein.Training.Loop.BuiltIn;

/// <summary>
/// Before each step, injects the faults that <c>--chaos</c> plans for this process, such as a flipped bit in a weight. It also sets the
/// factor by which the step is slowed down to emulate a straggler: the trainer's <c>Slowdown</c> times that of the faults.
/// </summary>
internal sealed class FaultCallback(StepBatch batch, double slowdown) : ITrainerCallback
{
    public void OnStepStart(FitContext fit)
    {
        InjectedFaults faults = InjectedFaults.OfThisProcess;
        faults.BeforeStep(fit.Position.TotalSteps + 1, draw => BitFlip.In(fit.Strategy.Layout.Holders(fit.Model), draw));
        batch.Slowdown = slowdown * faults.Slowdown;
    }
}
