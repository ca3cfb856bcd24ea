using Skein.Core;
using Skein.Training.Kernels.Cuda;
using Skein.Training.LibTorch;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>The counters of <c>tests/simulated-gpu.cpp</c>, for one of its devices.</summary>
internal sealed class SimulatedGpu(int index)
{
    public Device Device { get; } = new(DeviceType.CUDA, index);

    public long Waits => Count(index, 0);

    public long Launches => Count(index, 1);

    public long BytesInUse => Count(index, 2);

    public long Allocations => Count(index, 3);

    public long PinnedUploads => Count(index, 4);

    public long PeakBytes => Count(index, 5);

    /// <summary>The calls of recurrent layers in which cuDNN would have warned of weights outside its buffer.</summary>
    public long RnnWarnings => Count(index, 8);

    public static bool IsLoaded => NativeLibTorch.FindExport(new("simulatedCount")) != 0;

    public static void SkipUnlessLoaded() => Assert.SkipUnless(IsLoaded, "./test gpu runs this class on simulated GPUs");

    /// <summary>Makes each launch of Skein's own kernels leave out its first blocks, until the result is disposed.</summary>
    public static unsafe IDisposable SkipBlocks(long blocks)
    {
        nint skip = CudaDriver.Library["simulatedSkipBlocks"];
        ((delegate* unmanaged<uint, void>)skip)((uint)blocks);
        return new OnDispose(() => ((delegate* unmanaged<uint, void>)skip)(0));
    }

    /// <summary>Makes the device run out of memory after that many more allocations; -1 lifts the limit.</summary>
    public unsafe void FillAfter(long allocations) =>
        ((delegate* unmanaged<int, long, void>)NativeLibTorch.FindExport(new("simulatedFillAfter")))(index, allocations);

    /// <summary>Measures the peak from now on, and returns the bytes in use.</summary>
    public unsafe long ResetPeak()
    {
        ((delegate* unmanaged<int, void>)NativeLibTorch.FindExport(new("simulatedResetPeak")))(index);
        return PeakBytes;
    }

    private static unsafe long Count(int device, int counter) =>
        ((delegate* unmanaged<int, int, long>)NativeLibTorch.FindExport(new("simulatedCount")))(device, counter);
}
