using System.Collections.Concurrent;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch.Cuda;

/// <summary>The stream on which a GPU receives prefetched batches while its compute stream runs earlier steps. Thread-safe.</summary>
internal sealed unsafe class CopyStream(CudaStream stream)
{
    // One for each GPU and for good, because LibTorch caches device memory by stream.
    private static readonly ConcurrentDictionary<int, CopyStream> All = new();
    private static readonly Lazy<nint> Setter = new(static () => NativeLibTorch.FindExport(new("torch_set_current_cuda_stream")));

    /// <summary>Returns a device's stream; null for the CPU, or if the CUDA runtime was not found.</summary>
    public static CopyStream? Of(Device device) =>
        device is { type: DeviceType.CUDA, index: >= 0 } && Setter.Value != 0 && CudaStream.IsAvailable
            ? All.GetOrAdd(device.index, static index => new(CudaStream.Rent(index)))
            : null;

    /// <summary>
    /// Orders this stream's later work after the calling thread's operators so far. Call it before <see cref="Run"/> reads their results,
    /// and before freeing a tensor from <see cref="Run"/> that they read, since LibTorch reuses its memory for this stream at once.
    /// </summary>
    public void FollowCompute()
    {
        using var computed = new CudaEvent(stream.Device);
        computed.Record(CudaStream.Current(stream.Device));
        stream.Wait(computed);
    }

    /// <summary>Like <see cref="FollowCompute"/>, for a <c>Dispose</c>, which must not hide the error that has ended the step.</summary>
    public void FollowComputeUnlessFailed()
    {
        try
        {
            FollowCompute();
        }
        catch (InvalidOperationException)
        {
            // Such an error is sticky: the GPU runs nothing more, and the next operator reports it again.
        }
    }

    /// <summary>Runs operators on this stream, and returns the event that a stream must wait for before it reads their results.</summary>
    public CudaEvent Run(Action operators)
    {
        var before = CudaStream.Current(stream.Device);
        MakeCurrent(stream);
        try
        {
            operators();
        }
        finally
        {
            MakeCurrent(before);
        }

        var done = new CudaEvent(stream.Device);
        done.Record(stream);
        return done;
    }

    private static void MakeCurrent(CudaStream next)
    {
        if (((delegate* unmanaged<nint, int, int>)Setter.Value)(next.Handle, next.Device) == 0) return;
        throw new InvalidOperationException($"LibTorch could not change its stream on cuda:{next.Device}");
    }
}
