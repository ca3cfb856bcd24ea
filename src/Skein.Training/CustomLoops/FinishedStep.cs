using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// A training step whose backward pass and update the program has run itself. A strategy only counts it, and under local SGD may then
/// synchronize the ranks.
/// </summary>
/// <param name="optimizer">The model's first optimizer.</param>
internal sealed class FinishedStep(optim.Optimizer optimizer) : TrainingStep(optimizer, updated: [], weight: 1, stop: false)
{
    internal override bool IsOfDistributedLoop => true;

    internal override bool IsFinished => true;

    internal override StepOutcome Apply(StepOutcome outcome)
    {
        HasChanged = true;
        return outcome;
    }
}
