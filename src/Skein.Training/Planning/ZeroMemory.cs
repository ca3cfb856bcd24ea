namespace Skein.Training.Planning;

/// <summary>
/// Estimates the per-rank memory of parameters, gradients and optimizer state under ZeRO, from their bytes per parameter (Rajbhandari et
/// al. 2020, "ZeRO", section 5 and figure 1). Activations and buffers are not included.
/// </summary>
/// <param name="ParameterBytes">Of one parameter: 4 in single precision, 2 in half.</param>
/// <param name="GradientBytes">Of its gradient.</param>
/// <param name="OptimizerBytes">
/// Of what the optimizer keeps for it, K in the paper: 8 for Adam's two moments, 12 with a copy in single precision besides.
/// </param>
internal readonly record struct ZeroMemory(double ParameterBytes, double GradientBytes, double OptimizerBytes)
{
    /// <summary>Returns the bytes of parameters, gradients and optimizer state that each rank holds at the given ZeRO stage.</summary>
    /// <param name="parameters">The number of parameters.</param>
    /// <param name="ranks">That share them, 1 or more.</param>
    /// <param name="stage">What they divide; null: nothing.</param>
    public double PerRank(double parameters, int ranks, ZeroStage? stage)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(ranks, 1);
        return parameters * (
            Share(ParameterBytes, ZeroStage.Parameters)
            + Share(GradientBytes, ZeroStage.Gradients)
            + Share(OptimizerBytes, ZeroStage.OptimizerState));

        double Share(double bytes, ZeroStage from) => stage >= from ? bytes / ranks : bytes;
    }
}
