using Skein.Training.LibTorch.Cuda;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The memory that this process's tensors have on one GPU, without that of the CUDA context. Thread-safe.</summary>
/// <param name="AllocatedBytes">The bytes of the living tensors, like <c>torch.cuda.memory_allocated</c>.</param>
/// <param name="PeakAllocatedBytes">The highest such number so far, like <c>torch.cuda.max_memory_allocated</c>.</param>
/// <param name="ReservedBytes">The allocated bytes and LibTorch's cache of freed blocks, like <c>torch.cuda.memory_reserved</c>.</param>
public readonly record struct GpuMemory(long AllocatedBytes, long PeakAllocatedBytes, long ReservedBytes)
{
    /// <summary>Reads LibTorch's statistics, without waiting for the GPU.</summary>
    /// <param name="device">The GPU; null for the one that <c>torch.CUDA</c> stands for.</param>
    /// <exception cref="ArgumentException">The device is not a visible GPU.</exception>
    /// <exception cref="InvalidOperationException">There is no GPU; the message gives the cause and the remedy.</exception>
    /// <exception cref="NotSupportedException">This build of LibTorch has an allocator that Skein does not know.</exception>
    public static GpuMemory Read(Device? device = null)
    {
        Device gpu = Resolve(device ?? CUDA);
        return RequireAllocator(gpu).Read(gpu.index);
    }

    /// <summary>
    /// Returns the cached blocks of all GPUs to the driver, like <c>torch.cuda.empty_cache</c>, so that other processes can use them. It
    /// first collects the garbage, which frees the unreachable tensors, and waits for the GPU. Call it between trainings, not in each step.
    /// </summary>
    /// <exception cref="InvalidOperationException">There is no GPU; the message gives the cause and the remedy.</exception>
    /// <exception cref="NotSupportedException">This build of LibTorch has an allocator that Skein does not know.</exception>
    public static void EmptyCache()
    {
        Device gpu = Resolve(CUDA);
        GC.Collect();
        GC.WaitForPendingFinalizers();
        // An earlier kernel's error surfaces here as an exception. Inside the allocator, it would end the process.
        CurrentGpu.Wait(gpu);
        RequireAllocator(gpu).EmptyCache();
    }

    private static Device Resolve(Device device)
    {
        if (device.type != DeviceType.CUDA) throw new ArgumentException($"{device} is not a GPU", nameof(device));
        if (CudaProblem.Find() is { } problem) throw new InvalidOperationException($"{problem.Cause}; {problem.Remedy}");
        int count = CudaProblem.CountGpus();
        if (device.index >= count) throw new ArgumentException($"there is no {device}: the last GPU is cuda:{count - 1}", nameof(device));
        if (device.index >= 0) return device;
        using Tensor onCurrent = empty(0, uint8, device);
        return onCurrent.device;
    }

    private static CachingAllocator RequireAllocator(Device gpu) => CachingAllocator.TryGet(gpu, out CachingAllocator? allocator)
        ? allocator
        : throw new NotSupportedException($"Skein does not know this LibTorch's allocator: use version {LibTorchPackage.Version}");
}
