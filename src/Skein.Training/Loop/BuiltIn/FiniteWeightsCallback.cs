using Skein.Training.Callbacks;

namespace Skein.Training.Loop.BuiltIn;

/// <summary>Ends a fit with an error as soon as a step reveals that the weights are NaN or infinite.</summary>
/// <remarks>
/// The callback watches the loss and the gradient norm, which the host reads anyway. It inspects the weights only if one of those two is
/// not finite. The weights may still be finite: loss scaling and compression skip such an update, and an infinite loss can have finite
/// gradients.
/// <para>
/// With clipping, a non-finite gradient ends training in the same step. Without clipping, it shows in the next loss, usually one step
/// later, so a rollback must skip both steps. A non-finite weight that affects no loss causes a warning at the next checkpoint, and ends
/// training at the checkpoint after that, or at the end of the fit. Parameter servers refuse a non-finite update. A custom loop gets a
/// warning for each non-finite checkpoint, and an error from <c>Strategy.Complete</c>.
/// </para>
/// </remarks>
internal sealed class FiniteWeightsCallback(string remedy) : IStepReporter
{
    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        bool isLossFinite = float.IsFinite(info.Loss);
        if (isLossFinite && double.IsFinite(info.GradientNorm ?? 0)) return;
        string symptom = isLossFinite ? $"the gradient norm is {info.GradientNorm}" : $"the loss is {info.Loss}";
        fit.Strategy.CheckFiniteParameters($"{symptom} in step {fit.Position.TotalSteps}", remedy);
    }
}
