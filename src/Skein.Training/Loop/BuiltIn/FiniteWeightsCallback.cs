namespace Skein.Training;

/// <summary>Ends a fit in the step that shows its weights to be NaN or infinite.</summary>
/// <remarks>
/// It watches only the numbers that the host has read anyway, and inspects the weights when one of them is not finite. They may still be
/// sound: loss scaling and compression skip such an update, and an infinite loss can have finite gradients.
/// With clipping, a non-finite gradient ends training in its own step. Without clipping, it shows in the next loss, usually one step later,
/// so a rollback must skip both steps. A weight that affects no loss ends training one checkpoint after the one that warns of it, or at the
/// end of the fit. Parameter servers refuse a non-finite update. A custom loop gets a warning for each non-finite checkpoint, and an error
/// from <c>Strategy.Complete</c>.
/// </remarks>
internal sealed class FiniteWeightsCallback(string remedy) : ITrainerCallback
{
    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        bool isLossFinite = float.IsFinite(info.Loss);
        if (isLossFinite && double.IsFinite(info.GradientNorm ?? 0)) return;
        string symptom = isLossFinite ? $"the gradient norm is {info.GradientNorm}" : $"the loss is {info.Loss}";
        fit.Strategy.CheckFiniteParameters($"{symptom} in step {fit.Position.TotalSteps}", remedy);
    }
}
