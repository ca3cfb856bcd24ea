using static TorchSharp.torch;

namespace Skein.Training.LibTorch.Cuda;

/// <summary>
/// A copy of a few numbers from a GPU into pinned memory. Unlike <c>cpu()</c>, starting it does not block, and reading it does not wait
/// for the operators that were enqueued after it.
/// </summary>
internal sealed class Download : IDisposable
{
    private readonly Tensor host;
    private readonly CudaEvent? copied;

    /// <summary>Enqueues the copy on the compute stream. The caller may dispose <paramref name="onGpu"/> at once.</summary>
    public Download(Tensor onGpu)
    {
        host = PinnedMemory.EmptyLike(onGpu).DetachFromDisposeScope();
        // Without the CUDA runtime there is no event to wait for.
        host.copy_(onGpu, nonBlocking: CudaStream.IsAvailable);
        if (!CudaStream.IsAvailable) return;
        copied = new CudaEvent(onGpu.device_index);
        copied.Record(CudaStream.Current(onGpu.device_index));
    }

    /// <summary>Returns the numbers, once they have arrived.</summary>
    public double[] Read()
    {
        copied?.Synchronize();
        using Tensor wide = host.to(float64);
        return wide.ToArray<double>();
    }

    public void Dispose()
    {
        copied?.Dispose();
        host.Dispose();
    }
}
