using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>One Muon step of a matrix, or of this rank's shard of it. Nothing changes before <see cref="Apply"/>.</summary>
/// <param name="parameter">The matrix or shard; it has a gradient.</param>
/// <param name="state">Its momentum.</param>
/// <param name="group">The current learning rate and weight decay.</param>
/// <param name="options">The other settings.</param>
internal sealed class MatrixUpdate(Parameter parameter, MomentumState state, AdamW.Options group, MuonOptions options)
{
    // Smaller momentum is flushed to zero before it becomes subnormal, and slow.
    private const double SmallestMomentum = 1e-30;

    private MatrixShape? shape;

    public Parameter Parameter => parameter;

    /// <summary>The shape of the whole matrix. It must be set for a shard.</summary>
    public MatrixShape Shape { get => shape ??= MatrixShape.Of(parameter.shape); set => shape = value; }

    /// <summary>The orthogonalized direction on any device, if the ranks have computed it together.</summary>
    public Tensor? Orthogonalized { get; set; }

    private double Momentum => options.Momentum;

    /// <summary>Returns the direction to orthogonalize: the next momentum, or with Nesterov's method the one after it.</summary>
    public Tensor ComputeDirection() => Blend(options.Nesterov ? Momentum * Momentum : Momentum);

    /// <summary>Returns the orthogonalized direction of a whole matrix.</summary>
    public Tensor Orthogonalize()
    {
        using Tensor direction = ComputeDirection();
        return NewtonSchulz.Orthogonalize(direction, Shape);
    }

    /// <summary>Updates the momentum and the parameter.</summary>
    public void Apply()
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor update = (Orthogonalized ?? Orthogonalize()).view(parameter.shape).to(parameter.device);
        state.momentum_buffer ??= zeros_like(parameter, requires_grad: false).DetachFromDisposeScope();
        state.momentum_buffer.copy_(nn.functional.hardshrink(Blend(Momentum), SmallestMomentum));

        double rate = group.LearningRate!.Value * options.MatrixRateFactor;
        double scale = options.Scaling == MuonScaling.MatchAdamW
            ? 0.2 * Math.Sqrt(Shape.Longer)
            : Math.Sqrt(Math.Max(1, (double)Shape.Rows / Shape.Columns));
        if (group.weight_decay is > 0 and var decay) parameter.mul_(1 - (rate * decay));
        parameter.sub_(update.mul_(rate * scale));
    }

    // Not lerp, which fuses its multiplication and addition on some processors only, so that replicas would round differently.
    private Tensor Blend(double kept)
    {
        using Tensor gradient = parameter.grad!;
        Tensor blend = gradient.mul(1 - kept);
        using Tensor? earlier = state.momentum_buffer?.mul(kept);
        return earlier is null ? blend : blend.add_(earlier);
    }
}

/// <summary>Divides Muon's orthogonalization among ranks that apply the same gradient.</summary>
internal interface IOrthogonalizer
{
    /// <summary>
    /// Sets <see cref="MatrixUpdate.Orthogonalized"/> to a tensor of the caller's dispose scope, except for the matrices that each rank
    /// orthogonalizes itself. Collective.
    /// </summary>
    void Run(IReadOnlyList<MatrixUpdate> updates);
}
