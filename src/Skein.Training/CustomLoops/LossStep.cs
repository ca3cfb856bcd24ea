using Skein.Training.LibTorch.Cuda;
using Skein.Training.Reports;
using Skein.Training.Strategies;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// A training step of a <see cref="DistributedLoop"/>, whose forward pass the program has already run. The strategy starts the backward
/// pass, so that it can overlap that pass with the gradient reduction.
/// </summary>
/// <param name="optimizer">The optimizer to step.</param>
/// <param name="updated">The parameters or shards that the optimizer updates.</param>
/// <param name="loss">The mean loss of this rank's samples; null if the gradients are already computed.</param>
/// <param name="fraction">The weight of that loss in the mean over the global batch, from 0 to 1.</param>
internal sealed class LossStep(optim.Optimizer optimizer, IReadOnlyList<Parameter> updated, Tensor? loss, double fraction)
    : TrainingStep(optimizer, updated, weight: 1, stop: false)
{
    private double lossScale;
    private bool hasOverflowed;

    /// <summary>Runs the given backward pass, with the loop's other models under <c>no_sync</c>.</summary>
    public required Action<Action> WrapBackward { get; init; }

    /// <summary>The loss scale of float16, by which the gradients are too large until the update; otherwise 1.</summary>
    public double LossFactor { get; init; } = 1;

    /// <summary>Returns whether the reduced gradients have overflowed, so that the update is skipped; null without a loss scale.</summary>
    public Func<bool>? DetectOverflow { get; init; }

    /// <summary>This rank's loss, once the step has run; null if it has no weight.</summary>
    public double? LocalLoss { get; private set; }

    /// <summary>Measures the norm of this rank's gradient; null if earlier backward passes or other optimizers would distort it.</summary>
    public LocalGradientNorm? Norm { get; init; }

    /// <inheritdoc cref="UpdatePlan.Confirm"/>
    public Func<double>? Confirm { get; init; }

    /// <summary>Whether the step has changed nothing, because <see cref="Confirm"/> has returned 0.</summary>
    public bool IsDiscarded { get; private set; }

    internal override LocalGradientNorm? LocalNorm => Norm;

    internal override bool IsOfDistributedLoop => true;

    /// <summary>Returns the measurement of the gradient of this rank's unscaled loss; null if this step has not measured it.</summary>
    public LocalGradient? ConsumeLocalGradient()
    {
        if (Norm?.ReadAndReset(modelPart: 0) is not { } scaled || LocalLoss is not { } localLoss || hasOverflowed) return null;
        return scaled with { Norm = scaled.Norm / (lossScale * LossFactor), Loss = localLoss };
    }

    internal override StepOutcome Run(double scale, Action<Tensor, bool> backward, int passes)
    {
        // Local SGD averages the ranks' updates instead of their gradients, which cancels the world size in the same way.
        lossScale = (Owner.UpdatesLocally ? Owner.WorldSize : scale) * fraction;
        if (loss is not null)
        {
            // The host then waits only for the forward pass, and the GPU has the backward pass to work on meanwhile.
            using Download? download = fraction > 0 && loss.device_type == TorchSharp.DeviceType.CUDA ? new Download(loss.detach()) : null;
            using Tensor? scaled = lossScale * LossFactor == 1 ? null : loss * (lossScale * LossFactor);
            WrapBackward(() => backward(scaled ?? loss, true));
            if (fraction > 0) LocalLoss = download?.Read()[0] ?? loss.ReadNumber();
        }

        if (!Owner.KeepsSparseGradients) DenseGradients.Make(Owner.Trained);
        return new StepOutcome((float)(lossScale * (LocalLoss ?? 0)), Stop: false);
    }

    internal override StepOutcome Apply(StepOutcome outcome)
    {
        double weight = Confirm?.Invoke() ?? 1;
        IsDiscarded = weight == 0;
        if (IsDiscarded) return outcome;
        outcome = outcome with { Loss = (float)(outcome.Loss / weight) };

        hasOverflowed = DetectOverflow?.Invoke() == true;
        // A skipped step still advances the state. An update divides the gradients by the weight, which also unscales them.
        if (hasOverflowed) BeforeUpdate?.Invoke(outcome);
        else base.Apply(outcome with { Weight = (float)(outcome.Weight * weight * LossFactor) });
        return outcome;
    }
}
