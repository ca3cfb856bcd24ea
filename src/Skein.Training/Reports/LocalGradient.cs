namespace Skein.Training.Reports;

/// <summary>A rank's gradient before it was averaged.</summary>
/// <param name="Norm">The gradient norm of the mean loss over the rank's samples.</param>
/// <param name="Loss">That loss, which a pipeline's stages share.</param>
/// <param name="ModelPart">See <see cref="Strategy.ModelPart"/>.</param>
internal readonly record struct LocalGradient(double Norm, double Loss, int ModelPart);
