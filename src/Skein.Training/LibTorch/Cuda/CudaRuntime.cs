using System.Runtime.InteropServices;

namespace Skein.Training.LibTorch.Cuda;

/// <summary>The CUDA runtime, for the streams and events that TorchSharp does not expose.</summary>
internal static unsafe class CudaRuntime
{
    public const int ErrorNotReady = 600;
    public const int DevAttrComputeCapabilityMajor = 75, DevAttrComputeCapabilityMinor = 76;
    public const uint StreamNonBlocking = 1, EventDisableTiming = 2;

    public static NvidiaLibrary Library { get; } = new(
        "cudaEventRecord", OperatingSystem.IsWindows() ? ["cudart64_12.dll", "cudart64_13.dll"] : ["libcudart.so.12", "libcudart.so.13"]);

    /// <summary>Sets the thread's current device. Callers do not restore it, since that would create a context on GPU 0.</summary>
    public static void SetDevice(int device) => Check(((delegate* unmanaged<int, int>)Library["cudaSetDevice"])(device), device);

    /// <summary>Sets the thread's current device if CUDA allows it. Never throws: the first operator on an unusable GPU does.</summary>
    public static void TrySetDevice(int device)
    {
        var setDevice = (delegate* unmanaged<int, int>)Library.Find("cudaSetDevice");
        if (setDevice is not null) _ = setDevice(device);
    }

    /// <summary>Returns the bytes that all processes together have reserved on a GPU.</summary>
    public static long UsedMemory(int device) => ReadMemory(device).Used;

    /// <summary>Returns those bytes, and the GPU's capacity.</summary>
    public static (long Used, long Total) ReadMemory(int device)
    {
        SetDevice(device);
        nuint free, total;
        Check(((delegate* unmanaged<nuint*, nuint*, int>)Library["cudaMemGetInfo"])(&free, &total), device);
        return ((long)(total - free), (long)total);
    }

    /// <summary>Returns a GPU's name and compute capability, and the newest CUDA version that its driver supports.</summary>
    public static string Describe(int device)
    {
        var card = new GpuCard(ReadName(device), ReadCapability(device));
        int version;
        Check(((delegate* unmanaged<int*, int>)Library["cudaDriverGetVersion"])(&version), device);
        return $"{card}, driver for CUDA {version / 1000}.{version % 1000 / 10}";
    }

    public static Version ReadCapability(int device)
    {
        var get = (delegate* unmanaged<int*, int, int, int>)Library["cudaDeviceGetAttribute"];
        int major = 0, minor = 0;
        Check(get(&major, DevAttrComputeCapabilityMajor, device), device);
        Check(get(&minor, DevAttrComputeCapabilityMinor, device), device);
        return new Version(major, minor);
    }

    public static string ReadName(int device)
    {
        // cudaDeviceProp starts with the name in every version, and has about 1 KiB. CUDA 13 dropped the suffix of the function.
        long* properties = stackalloc long[1024];
        var get = (delegate* unmanaged<nint, int, int>)Library.Find("cudaGetDeviceProperties_v2");
        if (get is null) get = (delegate* unmanaged<nint, int, int>)Library["cudaGetDeviceProperties"];
        Check(get((nint)properties, device), device);
        return Marshal.PtrToStringUTF8((nint)properties)!;
    }

    /// <exception cref="InvalidOperationException">The status is an error.</exception>
    public static void Check(int status, int device)
    {
        if (status == 0) return;
        string? text = Marshal.PtrToStringUTF8(((delegate* unmanaged<int, nint>)Library["cudaGetErrorString"])(status));
        throw new InvalidOperationException($"CUDA error {status} on cuda:{device}: {text}");
    }
}
