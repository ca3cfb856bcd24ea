namespace Skein.Training;

/// <summary>The result of a training step: its loss, the loss weight, and whether to stop.</summary>
/// <param name="Loss">
/// The mean loss over the global batch, before the update; with a <see cref="LossSum"/>, the sum divided by the number of samples.
/// </param>
/// <param name="Stop">Whether any rank asked to stop.</param>
/// <param name="Weight">The weight of the global batch's loss, divided by its number of samples. 1 for a mean over samples.</param>
public readonly record struct StepOutcome(float Loss, bool Stop, float Weight = 1);
