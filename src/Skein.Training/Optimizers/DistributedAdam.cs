using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>
/// The AdamW optimizer (Loshchilov and Hutter 2019), with the same hyperparameters, state and results as <c>torch.optim.AdamW</c>. Without
/// weight decay it is Adam (Kingma and Ba 2015). Every rank holds the full optimizer state, so with the averaged gradients of
/// <see cref="DataParallel"/> all ranks apply the same update and stay bitwise equal.
/// </summary>
/// <remarks>
/// Its own <see cref="step"/> is fused: on a GPU, or in float32 or float64, it makes one pass over memory instead of ten. A
/// <see cref="Trainer"/> and <see cref="Strategy"/> fuse TorchSharp's SGD, Adam and AdamW in the same way. Not thread-safe.
/// </remarks>
public sealed class DistributedAdam : AdamW
{
    /// <summary>Creates an AdamW optimizer for <paramref name="parameters"/>.</summary>
    /// <param name="parameters">The parameters to train.</param>
    /// <param name="learningRate">The step size, at least 0.</param>
    /// <param name="beta1">How much of the gradient's mean is kept in each step, from 0 to below 1.</param>
    /// <param name="beta2">How much of its mean square is kept, from 0 to below 1.</param>
    /// <param name="epsilon">Added to the denominator, at least 0.</param>
    /// <param name="weightDecay">The decoupled decay, at least 0.</param>
    /// <param name="amsgrad">Whether to divide by the largest mean square seen so far (Reddi et al. 2018).</param>
    public DistributedAdam(
        IEnumerable<Parameter> parameters, double learningRate = 1e-3, double beta1 = 0.9, double beta2 = 0.999,
        double epsilon = 1e-8, double weightDecay = 0, bool amsgrad = false)
        : base(
            parameters?.ToArray() ?? throw new ArgumentNullException(nameof(parameters)),
            learningRate, beta1, beta2, epsilon, weightDecay, amsgrad)
    {
    }

    /// <inheritdoc/>
    public override Tensor step(Func<Tensor>? closure = null)
    {
        Tensor? loss;
        using (enable_grad()) loss = closure?.Invoke();
        if (FusedOptimizer.TryStep(this)) ParameterData.MarkUpdated(this);
        else base.step();
        return loss!;
    }
}
