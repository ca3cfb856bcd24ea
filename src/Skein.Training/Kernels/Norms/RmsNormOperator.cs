using TorchSharp;
using static TorchSharp.torch;
using Layer = TorchSharp.torch.nn.Module<TorchSharp.torch.Tensor, TorchSharp.torch.Tensor>;

namespace Skein.Training.Kernels.Norms;

/// <summary>
/// x / √(mean(x²) + ε) · weight over the last dimension, computed in float32 (Zhang and Sennrich 2019, "Root mean square layer
/// normalization", equation 4). The output has the input's type, except that <see cref="CudaRmsNorm"/> rounds it at once under autocast.
/// </summary>
/// <param name="Epsilon">The ε.</param>
/// <param name="AddsOne">Whether the factor is 1 + weight, as in Gemma.</param>
internal readonly record struct RmsNormOperator(double Epsilon, bool AddsOne)
{
    /// <summary>Normalizes with the fastest version that suits the tensors. Only training uses the CPU's kernel.</summary>
    public Tensor Apply(Tensor input, Tensor weight, bool isTraining)
    {
        if (CudaRmsNorm.Suits(this, input, weight, branch: null)) return CudaRmsNorm.Apply(this, input, weight);

        using DisposeScope scope = NewDisposeScope();
        Tensor values = input.to(float32);
        Tensor factors = ComputeFactors(weight);
        Tensor output = isTraining && FusedRmsNorm.Supports(values, factors) ? FusedRmsNorm.Apply(values, factors, Epsilon)
            : FusedOperator.AcceptsGpu(values) ? (Tensor)ScriptedOperators.CallWithGradients("rms_norm", values, factors, Epsilon)
            : Compose(values, factors);
        return output.to(input.dtype).MoveToOuterDisposeScope();
    }

    /// <summary>Adds a branch to the residual stream and calls a layer of this norm on the sum, in one kernel if there is one.</summary>
    /// <param name="layer">The layer, whose hooks run.</param>
    /// <param name="weight">The layer's weight.</param>
    /// <param name="states">The residual stream, which is replaced by the sum. The kernel then also adds the sum's two gradients.</param>
    /// <param name="branch">The tensor to add; null for none.</param>
    /// <returns>The layer's output; null if no kernel suits, and nothing has happened.</returns>
    public Tensor? TryAddAndCall(Layer layer, Tensor weight, ref Tensor states, Tensor? branch)
    {
        if (!CudaRmsNorm.Suits(this, states, weight, branch)) return null;
        // Skein's own hooks only mark the place of the call, whereas a program's hook would have to see the sum.
        if (LayerHooks.CountInputHooks(layer) > 0 && ModuleCalls.HasProgramHooks(layer)) return null;
        Tensor input = LayerHooks.RunBefore(layer, states);
        (Tensor output, states) = CudaRmsNorm.AddAndApply(this, input, weight, branch);
        return LayerHooks.RunAfter(layer, states, output);
    }

    /// <summary>The reference, for a float32 input.</summary>
    public Tensor ApplyReference(Tensor input, Tensor weight) => Compose(input, ComputeFactors(weight));

    private Tensor ComputeFactors(Tensor weight) => AddsOne ? weight.to(float32) + 1 : weight.to(float32);

    private Tensor Compose(Tensor values, Tensor factors) =>
        values * values.square().mean([-1], keepdim: true).add(Epsilon).rsqrt() * factors;
}
