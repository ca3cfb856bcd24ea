using Skein.Collectives.Primitives;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch;

/// <summary>Gives collectives and managed code access to contiguous tensors on the CPU.</summary>
internal static unsafe class TensorMemory
{
    public static NativeRange<T> Range<T>(Tensor tensor) where T : unmanaged =>
        new((T*)HostStaging.Address(tensor), tensor.numel() * tensor.ElementSize / sizeof(T), tensor);

    /// <summary>Unlike <c>Tensor.bytes</c>, the result is limited to 2^31 elements rather than bytes.</summary>
    public static Span<T> Span<T>(Tensor tensor) where T : unmanaged
    {
        NativeRange<T> range = Range<T>(tensor);
        return new(range.Address, checked((int)range.Length));
    }
}
