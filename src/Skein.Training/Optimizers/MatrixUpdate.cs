using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>A matrix, or this rank's shard of it, in one Muon step.</summary>
/// <param name="parameter">The matrix or shard; it has a gradient.</param>
/// <param name="state">Its momentum.</param>
/// <param name="group">The current learning rate and weight decay.</param>
/// <param name="options">The other settings.</param>
internal sealed class MatrixUpdate(Parameter parameter, MomentumState state, AdamW.Options group, MuonOptions options)
{
    private MatrixShape? shape;

    public Parameter Parameter => parameter;

    public Tensor Gradient { get; } = parameter.grad!;

    /// <summary>The moving average of the gradient; null before <see cref="EnsureMomentum"/> in the first step.</summary>
    public Tensor? Momentum => state.momentum_buffer;

    /// <summary>The shape of the whole matrix. It must be set for a shard.</summary>
    public MatrixShape Shape { get => shape ??= MatrixShape.Of(parameter.shape); set => shape = value; }

    /// <summary>The orthogonalized direction, once it is computed, in the parameter's shape and on its device.</summary>
    public Tensor? Orthogonalized { get; private set; }

    /// <summary>The factor by which weight decay shrinks the parameter.</summary>
    public double Decay => group.weight_decay is > 0 and var decay ? 1 - (Rate * decay) : 1;

    /// <summary>The multiple of <see cref="Orthogonalized"/> to subtract from the parameter.</summary>
    public double StepSize => Rate * (options.Scaling == MuonScaling.MatchAdamW
        ? 0.2 * Math.Sqrt(Shape.Longer)
        : Math.Sqrt(Math.Max(1, (double)Shape.Rows / Shape.Columns)));

    private double Rate => group.LearningRate!.Value * options.MatrixRateFactor;

    /// <summary>Returns consecutive views of a flat tensor, in the parameters' shapes.</summary>
    /// <param name="updates">The matrices.</param>
    /// <param name="flat">Their elements.</param>
    /// <param name="stride">The distance between the starts of two matrices; null if there is no padding between them.</param>
    public static Tensor[] Unflatten(MatrixUpdate[] updates, Tensor flat, long? stride = null)
    {
        var views = new Tensor[updates.Length];
        long offset = 0;
        for (int i = 0; i < views.Length; i++)
        {
            using Tensor part = flat.narrow(0, offset, updates[i].Parameter.numel());
            views[i] = part.view(updates[i].Parameter.shape);
            offset += stride ?? part.numel();
        }

        return views;
    }

    /// <summary>Sets <see cref="Orthogonalized"/> to consecutive views of a flat tensor, in the caller's dispose scope.</summary>
    public static void SetResults(MatrixUpdate[] updates, Tensor flat, long? stride = null)
    {
        Tensor[] views = Unflatten(updates, flat, stride);
        for (int i = 0; i < views.Length; i++) updates[i].Orthogonalized = views[i];
    }

    public Tensor EnsureMomentum() => state.momentum_buffer ??= zeros_like(parameter, requires_grad: false).DetachFromDisposeScope();
}

/// <summary>Divides Muon's orthogonalization among ranks that apply the same gradient.</summary>
internal interface IOrthogonalizer
{
    /// <summary>This rank's GPU if the matrices go through NCCL, so that <see cref="Run"/> only enqueues work; otherwise null.</summary>
    Device? NcclDevice => null;

    /// <summary>Calls <see cref="MatrixUpdate.SetResults"/> for all matrices, or for none if this rank is alone. Collective.</summary>
    void Run(MatrixUpdate[] updates, MuonKernels kernels);
}
