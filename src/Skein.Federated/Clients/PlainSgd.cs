using System.Numerics.Tensors;
using System.Runtime.InteropServices;
using TorchSharp.Modules;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Federated.Clients;

/// <summary>
/// SGD without momentum or weight decay, for dense float32 parameters on the CPU. It updates their memory directly, which is faster than
/// LibTorch for small models and rounds the same way on every processor, because the multiplication and addition are not fused.
/// </summary>
internal sealed class PlainSgd(Parameter[] trained, double learningRate) : SGD(trained, learningRate)
{
    private readonly float rate = (float)learningRate;

    /// <inheritdoc/>
    public override Tensor step(Func<Tensor>? closure = null)
    {
        foreach (Parameter parameter in trained)
        {
            using Tensor? gradient = parameter.grad;
            if (gradient is null) continue;
            using Tensor dense = gradient.contiguous();
            Span<float> values = MemoryMarshal.Cast<byte, float>(parameter.bytes);
            TensorPrimitives.MultiplyAdd(MemoryMarshal.Cast<byte, float>(dense.bytes), -rate, values, values);
        }

        return null!;
    }
}
