using System.Runtime.InteropServices;

namespace Skein.Training;

/// <summary>The CUDA runtime, for the streams and events that TorchSharp does not expose.</summary>
internal static unsafe class CudaRuntime
{
    public const int ErrorNotReady = 600;
    public const uint StreamNonBlocking = 1, EventDisableTiming = 2;

    public static NvidiaLibrary Library { get; } = new(
        "cudaEventRecord", OperatingSystem.IsWindows() ? ["cudart64_12.dll", "cudart64_13.dll"] : ["libcudart.so.12", "libcudart.so.13"]);

    /// <summary>Sets the thread's current device. Callers do not restore it, since that would create a context on GPU 0.</summary>
    public static void SetDevice(int device) => Check(((delegate* unmanaged<int, int>)Library["cudaSetDevice"])(device), device);

    /// <exception cref="InvalidOperationException">The status is an error.</exception>
    public static void Check(int status, int device)
    {
        if (status == 0) return;
        string? text = Marshal.PtrToStringUTF8(((delegate* unmanaged<int, nint>)Library["cudaGetErrorString"])(status));
        throw new InvalidOperationException($"CUDA error {status} on cuda:{device}: {text}");
    }
}
