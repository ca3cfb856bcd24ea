using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch.Cuda;

/// <summary>Sets the GPU that <c>torch.CUDA</c> stands for, like <c>torch.cuda.set_device</c>. Thread-safe.</summary>
/// <remarks>
/// CUDA keeps the current device for each thread, and a new thread starts on GPU 0. A C# program changes threads at every <c>await</c>, so
/// the choice flows with the execution context, and is applied to each thread that enters that context.
/// </remarks>
internal static class CurrentGpu
{
    // A thread that leaves the context keeps its device, because switching back would create a CUDA context on GPU 0.
    private static readonly AsyncLocal<int?> Index = new(static change =>
    {
        if (change.CurrentValue is { } index) CudaRuntime.TrySetDevice(index);
    });

    /// <summary>Selects a device for the calling code, and for the tasks and threads that it starts. Does nothing for the CPU.</summary>
    public static void Select(Device device)
    {
        if (device.type == DeviceType.CUDA && Index.Value != device.index) Index.Value = device.index;
    }

    /// <summary>Waits for a GPU's earlier operators. Unlike <c>cuda.synchronize</c>, it throws their error.</summary>
    public static void Wait(Device gpu)
    {
        using Tensor onDevice = empty(1, uint8, gpu);
        using Tensor onHost = onDevice.cpu();
    }

    /// <summary>Selects the GPU of the local rank that the launcher gave this process, unless that is GPU 0.</summary>
    public static void SelectForRank()
    {
        if (!NativeLibTorch.IsCudaBuild || CudaProblem.CountGpus() < 2) return;
        try
        {
            if (RankDevice.GpuIndex > 0) Select(new Device(DeviceType.CUDA, RankDevice.GpuIndex));
        }
        catch (Exception error) when (error is InvalidOperationException or SkeinException)
        {
            // The program may train on the CPU, with more ranks than GPUs. Otherwise RankDevice or the rendezvous reports the problem.
        }
    }
}
