using System.Collections.Concurrent;
using System.Runtime.InteropServices;
using static Skein.Training.LibTorch.Cuda.CudaRuntime;

namespace Skein.Training.LibTorch.Cuda;

/// <summary>A CUDA stream. Its work runs in order, and is ordered with other streams only by events.</summary>
internal readonly unsafe record struct CudaStream(int Device, nint Handle)
{
    private const int HighPriority = -1;

    private static readonly ConcurrentDictionary<int, ConcurrentStack<nint>> Unused = new();
    private static readonly Lazy<nint> GetCurrent = new(static () => NativeLibTorch.FindExport(new("aoti_torch_get_current_cuda_stream")));

    /// <summary>Whether the CUDA runtime was found.</summary>
    public static bool IsAvailable => Library.Problem is null;

    /// <summary>Returns the stream on which LibTorch runs this thread's operators: the compute stream.</summary>
    public static CudaStream Current(int device)
    {
        nint stream = 0;
        var get = (delegate* unmanaged<int, nint*, int>)GetCurrent.Value;
        if (get is not null && get(device, &stream) != 0) throw new InvalidOperationException($"LibTorch has no stream on cuda:{device}");
        return new(device, stream);
    }

    /// <summary>Returns a stream that runs beside the compute stream, for the caller alone until <see cref="Return"/>.</summary>
    public static CudaStream Rent(int device)
    {
        if (Unused.GetOrAdd(device, static _ => new()).TryPop(out nint stream)) return new(device, stream);
        SetDevice(device);
        var create = (delegate* unmanaged<nint*, uint, int, int>)Library["cudaStreamCreateWithPriority"];
        Check(create(&stream, StreamNonBlocking, HighPriority), device);
        return new(device, stream);
    }

    public void Return() => Unused[Device].Push(Handle);

    /// <summary>Makes this stream's later work wait for the event's latest record. Does not block the host.</summary>
    public void Wait(CudaEvent recorded)
    {
        SetDevice(Device);
        Check(((delegate* unmanaged<nint, nint, uint, int>)Library["cudaStreamWaitEvent"])(Handle, recorded.Handle, 0), Device);
    }

    /// <summary>Enqueues a pause, on Linux. The callback is <c>usleep</c>, so no managed code runs on CUDA's thread.</summary>
    public void Delay(TimeSpan pause)
    {
        if (pause == TimeSpan.Zero) return;
        SetDevice(Device);
        nint sleep = NativeLibrary.GetExport(NativeLibrary.GetMainProgramHandle(), "usleep"), microseconds = (nint)pause.TotalMicroseconds;
        Check(((delegate* unmanaged<nint, nint, nint, int>)Library["cudaLaunchHostFunc"])(Handle, sleep, microseconds), Device);
    }
}
