using System.Collections.Concurrent;

namespace Skein.Training.LibTorch.Cuda;

/// <summary>The model of a GPU.</summary>
/// <param name="Name">The product's name, such as <c>Tesla T4</c>.</param>
/// <param name="Capability">The compute capability, such as 7.5.</param>
internal sealed record GpuCard(string Name, Version Capability)
{
    // Kernels are selected in every pass, and CUDA takes milliseconds to read a device's properties.
    private static readonly ConcurrentDictionary<int, GpuCard?> Cards = new();
    private static readonly ConcurrentDictionary<int, long?> Memories = new();

    /// <summary>Whether it is of Volta's generation or later, which multiply float16 fast.</summary>
    public bool HasTensorCores => Capability.Major >= 7;

    /// <summary>Whether it is of Ampere's generation or later, which also have bfloat16 and TensorFloat-32.</summary>
    public bool HasBFloat16 => Capability.Major >= 8;

    /// <summary>Returns a device's card; null if the CUDA runtime cannot be asked, which training does not need.</summary>
    public static GpuCard? Find(int device) =>
        Cards.GetOrAdd(device, static index => Ask(() => new GpuCard(CudaRuntime.ReadName(index), CudaRuntime.ReadCapability(index))));

    /// <summary>Returns the bytes of memory of this rank's device; null if the CUDA runtime cannot be asked.</summary>
    public static long? FindMemory(int device) => Memories.GetOrAdd(device, static index => FindUsage(index)?.Total);

    /// <summary>Also returns the bytes that all processes together have reserved on it.</summary>
    public static (long Used, long Total)? FindUsage(int device) => Ask<(long, long)?>(() => CudaRuntime.ReadMemory(device));

    public override string ToString() => $"{Name}, compute capability {Capability}";

    private static T? Ask<T>(Func<T> read)
    {
        try
        {
            return read();
        }
        catch (Exception error) when (error is DllNotFoundException or InvalidOperationException)
        {
            return default;
        }
    }
}
