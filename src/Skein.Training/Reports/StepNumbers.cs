namespace Skein.Training.Reports;

/// <summary>The part of a <see cref="StepInfo"/> that a GPU computes, so that the host knows it only once the GPU has caught up.</summary>
internal readonly record struct StepNumbers(float Loss, double? GradientNorm, double? OwnLoss, bool OwnLossIsFinite);
