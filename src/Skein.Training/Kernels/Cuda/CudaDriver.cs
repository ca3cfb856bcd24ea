using System.Collections.Concurrent;
using System.Runtime.InteropServices;
using System.Text;
using Skein.Training.LibTorch.Cuda;
using Skein.Training.LibTorch.Platforms;

namespace Skein.Training.Kernels.Cuda;

/// <summary>NVIDIA's driver on one GPU, in the context that LibTorch uses too. It loads and launches kernels. Thread-safe.</summary>
internal sealed unsafe class CudaDriver
{
    public const int MultiprocessorCount = 16;

    private static readonly ConcurrentDictionary<int, CudaDriver> OfDevices = new();

    private readonly int index;
    private readonly nint context;
    private readonly delegate* unmanaged<nint, int> push = (delegate* unmanaged<nint, int>)Library["cuCtxPushCurrent_v2"];
    private readonly delegate* unmanaged<nint*, int> pop = (delegate* unmanaged<nint*, int>)Library["cuCtxPopCurrent_v2"];
    private readonly delegate* unmanaged<nint, uint, uint, uint, uint, uint, uint, uint, nint, void**, nint, int> launch =
        (delegate* unmanaged<nint, uint, uint, uint, uint, uint, uint, uint, nint, void**, nint, int>)Library["cuLaunchKernel"];

    private CudaDriver(int index)
    {
        this.index = index;
        int device;
        nint primary;
        Check(((delegate* unmanaged<uint, int>)Library["cuInit"])(0));
        Check(((delegate* unmanaged<int*, int, int>)Library["cuDeviceGet"])(&device, index));
        Check(((delegate* unmanaged<nint*, int, int>)Library["cuDevicePrimaryCtxRetain"])(&primary, device));
        context = primary;
        Multiprocessors = ReadAttribute(MultiprocessorCount, device);
        int major = ReadAttribute(CudaRuntime.DevAttrComputeCapabilityMajor, device);
        Capability = new Version(major, ReadAttribute(CudaRuntime.DevAttrComputeCapabilityMinor, device));
    }

    public static NvidiaLibrary Library { get; } = new("cuLaunchKernel", NativePlatform.Current.CudaDriver!);

    public int Multiprocessors { get; }

    /// <summary>The compute capability, such as 9.0.</summary>
    public Version Capability { get; }

    /// <exception cref="DllNotFoundException">The driver is missing.</exception>
    public static CudaDriver Of(int device) => OfDevices.GetOrAdd(device, static index => new CudaDriver(index));

    /// <summary>Loads machine code for the lifetime of the process, and returns its module.</summary>
    public nint Load(byte[] image)
    {
        nint module;
        Check(push(context));
        fixed (byte* bytes = image) PopAndCheck(((delegate* unmanaged<nint*, nint, int>)Library["cuModuleLoadData"])(&module, (nint)bytes));
        return module;
    }

    public nint FindKernel(nint module, string name)
    {
        nint kernel;
        Check(push(context));
        fixed (byte* text = Encoding.UTF8.GetBytes(name + '\0'))
        {
            PopAndCheck(((delegate* unmanaged<nint*, nint, nint, int>)Library["cuModuleGetFunction"])(&kernel, module, (nint)text));
        }

        return kernel;
    }

    /// <summary>
    /// Enqueues a kernel on LibTorch's current stream, which orders it with operators and with the reuse of freed memory.
    /// </summary>
    public void Launch(nint kernel, long blocks, int threads, void** arguments)
    {
        uint grid = (uint)checked((int)blocks);
        nint stream = CudaStream.Current(index).Handle;
        Check(push(context));
        PopAndCheck(launch(kernel, grid, 1, 1, (uint)threads, 1, 1, 0, stream, arguments, 0));
    }

    private int ReadAttribute(int attribute, int device)
    {
        int value;
        Check(((delegate* unmanaged<int*, int, int, int>)Library["cuDeviceGetAttribute"])(&value, attribute, device));
        return value;
    }

    // The thread gets its earlier context back, which may be that of another GPU.
    private void PopAndCheck(int status)
    {
        nint popped;
        _ = pop(&popped);
        Check(status);
    }

    // The same type as LibTorch's errors, which the backward pass and the advice on memory expect.
    private void Check(int status)
    {
        if (status == 0) return;
        nint text = 0;
        _ = ((delegate* unmanaged<int, nint*, int>)Library["cuGetErrorString"])(status, &text);
        throw new CudaDriverException($"CUDA error: {Marshal.PtrToStringUTF8(text)} (driver error {status} on cuda:{index})");
    }

    private sealed class CudaDriverException(string message) : ExternalException(message);
}
