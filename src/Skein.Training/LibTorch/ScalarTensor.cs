using System.Runtime.InteropServices;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch;

/// <summary>Reads one-element tensors.</summary>
internal static class ScalarTensor
{
    /// <summary>Returns the value of a one-element tensor of any dtype, on any device, as a double.</summary>
    /// <param name="tensor">The tensor to read. It is not disposed.</param>
    /// <exception cref="ArgumentException">The tensor does not have exactly one element.</exception>
    public static double ReadNumber(this Tensor tensor)
    {
        if (tensor.numel() != 1) throw new ArgumentException($"the tensor has {tensor.numel()} elements; expected 1", nameof(tensor));
        // Copied before the cast, because some devices have no float64.
        using Tensor onHost = tensor.cpu();
        using Tensor wide = onHost.to(ScalarType.Float64);
        return MemoryMarshal.Read<double>(wide.bytes);
    }
}
