using static Skein.Training.LibTorch.Cuda.CudaRuntime;

namespace Skein.Training.LibTorch.Cuda;

/// <summary>A CUDA event: a point in a stream that the host or another stream can wait for.</summary>
internal sealed unsafe class CudaEvent : IDisposable
{
    private readonly int device;

    public CudaEvent(int device)
    {
        SetDevice(this.device = device);
        nint created;
        Check(((delegate* unmanaged<nint*, uint, int>)Library["cudaEventCreateWithFlags"])(&created, EventDisableTiming), device);
        Handle = created;
    }

    public nint Handle { get; private set; }

    /// <summary>Whether the work before the latest <see cref="Record"/> has ended. Does not block.</summary>
    public bool IsComplete
    {
        get
        {
            SetDevice(device);
            int status = ((delegate* unmanaged<nint, int>)Library["cudaEventQuery"])(Handle);
            // LibTorch must not find this status when it checks its next kernel launch.
            if (status == ErrorNotReady) _ = ((delegate* unmanaged<int>)Library["cudaGetLastError"])();
            else Check(status, device);
            return status == 0;
        }
    }

    /// <summary>Marks the present end of a stream of the same device.</summary>
    public void Record(CudaStream stream)
    {
        SetDevice(device);
        Check(((delegate* unmanaged<nint, nint, int>)Library["cudaEventRecord"])(Handle, stream.Handle), device);
    }

    /// <summary>Blocks the host until the event is complete.</summary>
    public void Synchronize()
    {
        if (!IsComplete) Check(((delegate* unmanaged<nint, int>)Library["cudaEventSynchronize"])(Handle), device);
    }

    /// <summary>Destroys the event. Waits that are already enqueued stay valid.</summary>
    public void Dispose()
    {
        if (Handle != 0) _ = ((delegate* unmanaged<nint, int>)Library["cudaEventDestroy"])(Handle);
        Handle = 0;
    }
}
