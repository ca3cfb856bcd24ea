using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>
/// RMS normalization with one pass over memory in each direction. On a CPU, LibTorch composes it of about fifteen. A tracer cannot see
/// inside it, so use it only while training. Thread-safe.
/// </summary>
internal static class FusedRmsNorm
{
    /// <summary>Whether both tensors are float32 on the CPU, not empty, and the weight matches the input's last dimension.</summary>
    public static bool Supports(Tensor input, Tensor weight) =>
        input is { dtype: ScalarType.Float32, device_type: DeviceType.CPU, Dimensions: > 0, NumberOfElements: > 0 }
        && weight is { dtype: ScalarType.Float32, device_type: DeviceType.CPU, Dimensions: 1 } && weight.numel() == input.size(-1);

    /// <summary>Computes input / √(mean(input²) + <paramref name="epsilon"/>) · weight over the last dimension.</summary>
    /// <exception cref="ArgumentException">The tensors are not <see cref="Supports">supported</see>.</exception>
    public static Tensor Apply(Tensor input, Tensor weight, double epsilon) => Supports(input, weight)
        ? Function.apply(input, weight, (float)epsilon)
        : throw new ArgumentException("fused RMS norm needs a float32 input [..., d] and weight [d] on the CPU", nameof(input));

    private sealed class Function : autograd.SingleTensorFunction<Function>
    {
        private const string Epsilon = "epsilon";

        public override string Name => nameof(FusedRmsNorm);

        public override Tensor forward(autograd.AutogradContext ctx, params object[] vars)
        {
            ctx.save_for_backward([(Tensor)vars[0], (Tensor)vars[1]]);
            ctx.save_data(Epsilon, vars[2]);
            using DisposeScope scope = NewDisposeScope();
            Tensor input = ((Tensor)vars[0]).contiguous(), output = empty(input.shape, float32, CPU);
            new RmsNormKernel(input, ((Tensor)vars[1]).contiguous(), (float)vars[2]).Forward(output);
            return output.MoveToOuterDisposeScope();
        }

        public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
        {
            using DisposeScope scope = NewDisposeScope();
            // Otherwise the wrapper would keep the gradient's memory until the end of the step.
            scope.Attach(grad_output);
            List<Tensor> saved = ctx.get_saved_variables();
            (Tensor input, Tensor weight, float epsilon) = (saved[0].contiguous(), saved[1].contiguous(), (float)ctx.get_data(Epsilon));
            (Tensor ofInput, Tensor ofWeight) = is_grad_enabled()
                ? DifferentiableGradients(input, weight, epsilon, grad_output)
                : new RmsNormKernel(input, weight, epsilon).Backward(grad_output.contiguous());
            return [ofInput.MoveToOuterDisposeScope(), ofWeight.MoveToOuterDisposeScope(), null!];
        }

        // For create_graph, which differentiates the gradients again.
        private static (Tensor, Tensor) DifferentiableGradients(Tensor input, Tensor weight, float epsilon, Tensor gradient)
        {
            Tensor scale = input.square().mean([-1], keepdim: true).add(epsilon).rsqrt();
            Tensor normal = input * scale, weighted = gradient * weight;
            return (
                scale * (weighted - (normal * (weighted * normal).mean([-1], keepdim: true))),
                (gradient * normal).reshape(-1, weight.numel()).sum(dim: 0));
        }
    }
}
