using Skein.Training.LibTorch;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// A step whose forward pass the program has run. The strategy runs the backward pass, so that it can overlap it with communication.
/// </summary>
/// <param name="optimizer">The optimizer to step.</param>
/// <param name="updated">Its parameters.</param>
/// <param name="loss">The mean loss of this rank's samples; null if the gradients are already there.</param>
/// <param name="fraction">The weight of that loss in the mean of all ranks.</param>
internal sealed class LossStep(optim.Optimizer optimizer, IReadOnlyList<Parameter> updated, Tensor? loss, double fraction)
    : TrainingStep(optimizer, updated, weight: 1, stop: false)
{
    private double lossScale;

    /// <summary>Runs a backward pass in the surroundings that it needs.</summary>
    public required Action<Action> WrapBackward { get; init; }

    /// <summary>This rank's loss, once the step has run; null if it has no weight.</summary>
    public double? LocalLoss { get; private set; }

    /// <summary>Measures the loss's gradient; null if earlier passes or other optimizers would distort that.</summary>
    public LocalGradientNorm? Norm { get; init; }

    internal override LocalGradientNorm? LocalNorm => Norm;

    /// <summary>Returns the gradient of this rank's mean loss; null if this step has not measured it.</summary>
    public LocalGradient? ConsumeLocalGradient() =>
        Norm?.ReadAndReset(modelPart: 0) is { } scaled && LocalLoss is { } local ? scaled with { Norm = scaled.Norm / lossScale, Loss = local } : null;

    internal override StepOutcome Run(double scale, Action<Tensor, bool> backward, int passes)
    {
        lossScale = scale * fraction;
        if (loss is not null)
        {
            using Tensor? scaled = lossScale == 1 ? null : loss * lossScale;
            WrapBackward(() => backward(scaled ?? loss, true));
            if (fraction > 0) LocalLoss = loss.ReadNumber();
        }

        if (!Owner.KeepsSparseGradients) DenseGradients.Make(Owner.Trained);
        return new StepOutcome((float)(lossScale * (LocalLoss ?? 0)), Stop: false);
    }
}
