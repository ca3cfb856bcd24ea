using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Norms;

/// <summary>
/// RMS normalization with one pass over memory in each direction. On a CPU, LibTorch composes it of about fifteen. A tracer cannot see
/// inside it, so use it only while training. Thread-safe.
/// </summary>
internal sealed class FusedRmsNorm(float epsilon) : FusedOperator
{
    protected override bool HasSecondDerivative => true;

    /// <summary>Whether both tensors are float32 on the CPU, not empty, and the weight matches the input's last dimension.</summary>
    public static bool Supports(Tensor input, Tensor weight) =>
        input is { dtype: ScalarType.Float32, device_type: DeviceType.CPU, Dimensions: > 0, NumberOfElements: > 0 }
        && weight is { dtype: ScalarType.Float32, device_type: DeviceType.CPU, Dimensions: 1 } && weight.numel() == input.size(-1);

    /// <summary>Computes input / √(mean(input²) + <paramref name="epsilon"/>) · weight over the last dimension.</summary>
    /// <exception cref="ArgumentException">The tensors are not <see cref="Supports">supported</see>.</exception>
    public static Tensor Apply(Tensor input, Tensor weight, double epsilon) => Supports(input, weight)
        ? new FusedRmsNorm((float)epsilon).Run(input, weight)
        : throw new ArgumentException("fused RMS norm needs a float32 input [..., d] and weight [d] on the CPU", nameof(input));

    protected override Tensor Forward(Tensor[] inputs, List<Tensor> saved)
    {
        saved.AddRange(inputs);
        Tensor output = empty(inputs[0].shape, float32, CPU);
        new RmsNormKernel(inputs[0].contiguous(), inputs[1].contiguous(), epsilon).Forward(output);
        return output;
    }

    protected override Tensor[] Backward(Tensor gradient, List<Tensor> saved)
    {
        Tensor input = saved[0].contiguous();
        Tensor weight = saved[1].contiguous();
        (Tensor ofInput, Tensor ofWeight) = is_grad_enabled()
            ? ComposeGradients(input, weight, gradient)
            : new RmsNormKernel(input, weight, epsilon).Backward(gradient.contiguous());
        return [ofInput, ofWeight];
    }

    // For create_graph, which differentiates the gradients again.
    private (Tensor, Tensor) ComposeGradients(Tensor input, Tensor weight, Tensor gradient)
    {
        Tensor scale = input.square().mean([-1], keepdim: true).add(epsilon).rsqrt();
        Tensor normal = input * scale, weighted = gradient * weight;
        return (
            scale * (weighted - (normal * (weighted * normal).mean([-1], keepdim: true))),
            (gradient * normal).reshape(-1, weight.numel()).sum(dim: 0));
    }
}
