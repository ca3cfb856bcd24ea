using Skein.Collectives.Chaos;

namespace Skein.Training;

/// <summary>Injects the faults that <c>--chaos</c> plans for this process, and the emulated slowdown.</summary>
internal sealed class FaultCallback(StepBatch batch, double slowdown) : ITrainerCallback
{
    public void OnStepStart(FitContext fit)
    {
        InjectedFaults faults = InjectedFaults.OfThisProcess;
        faults.BeforeStep(fit.Position.TotalSteps + 1, draw => BitFlip.In(fit.Strategy.Layout.Holders(fit.Model), draw));
        batch.Slowdown = slowdown * faults.Slowdown;
    }
}
