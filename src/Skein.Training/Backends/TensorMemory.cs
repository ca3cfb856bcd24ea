using System.Buffers;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Gives collectives access to contiguous tensors on the CPU.</summary>
internal static unsafe class TensorMemory
{
    /// <exception cref="ArgumentException">The tensor is too large for one call.</exception>
    public static Span<T> Span<T>(Tensor tensor) where T : unmanaged
    {
        long bytes = tensor.numel() * tensor.ElementSize;
        return bytes / sizeof(T) <= int.MaxValue
            ? new((void*)HostStaging.Address(tensor), (int)(bytes / sizeof(T)))
            : throw new ArgumentException(
                $"a tensor {tensor.dtype}[{string.Join(", ", tensor.shape)}] passed between ranks has {bytes:N0} bytes, but the "
                + $"message size limit is {(long)int.MaxValue * sizeof(T):N0}: use more micro-batches");
    }
}

/// <summary>The elements of a contiguous tensor on the CPU. Keeps the tensor from being finalized while a call uses them.</summary>
internal sealed unsafe class TensorMemory<T>(Tensor tensor) : MemoryManager<T> where T : unmanaged
{
    private readonly Tensor owner = tensor;
    private readonly T* address = (T*)HostStaging.Address(tensor);
    private readonly int length = TensorMemory.Span<T>(tensor).Length;

    public override Span<T> GetSpan() => new(address, length);

    public override MemoryHandle Pin(int elementIndex = 0) => new(address + elementIndex, pinnable: this);

    public override void Unpin() => GC.KeepAlive(owner);

    protected override void Dispose(bool disposing) { }
}
