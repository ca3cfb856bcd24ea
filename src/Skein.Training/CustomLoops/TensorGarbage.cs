using System.Diagnostics;
using System.Runtime;
using Skein.Training.LibTorch.Cuda;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>Runs the garbage collector when the tensors of a loop without dispose scopes accumulate.</summary>
/// <remarks>
/// Only its finalizer frees such a tensor, and the collector does not see native memory. It runs when the program has allocated enough
/// managed objects, and a <see cref="DistributedLoop"/> allocates far fewer of those than TorchSharp's loader and optimizer do. Disposing
/// the tensors instead would break a program that still holds one. A loop with dispose scopes has a constant number of tensors, and so
/// causes no collection.
/// <para>
/// On the CPU, the collections take a small fraction of the time. A GPU's memory is scarcer, and the GPU works on while the host collects.
/// So there, garbage of a noticeable size is always freed before the next iteration.
/// </para>
/// </remarks>
internal static class TensorGarbage
{
    // The number of additional tensors that is worth a collection.
    private const int MinGrowth = 16;

    // The garbage on a GPU that is worth a collection: an eighth of the living bytes, and at least the allocator's smallest segment.
    private const long GpuGrowthDivisor = 8, MinGpuGrowth = 2 << 20;

    // The count of tensors belongs to the process, in which several loops may run.
    private static readonly Lock Gate = new();
    private static readonly Throttle YoungCollections = new(factor: 30);
    private static readonly Throttle FullCollections = new(factor: 100);

    // The lowest counts of tensors since the last collection, and since the last full one. Finalizers run in the background, so the count
    // falls only some time after a collection.
    private static long minCount = long.MaxValue;
    private static long minCountSinceFull = long.MaxValue;

    // Likewise, the lowest allocated bytes of each GPU.
    private static readonly Dictionary<int, (long SinceLast, long SinceFull)> MinGpuBytes = [];

    /// <summary>Called before each iteration or batch.</summary>
    /// <param name="gpu">The GPU of the loop's models; or null.</param>
    public static void CollectIfAccumulated(Device? gpu)
    {
        lock (Gate)
        {
            long count = Tensor.TotalCount;
            minCount = Math.Min(minCount, count);
            minCountSinceFull = Math.Min(minCountSinceFull, count);
            if (GCSettings.LatencyMode == GCLatencyMode.NoGCRegion) return;
            if (gpu is not null && FreeGpu(gpu, hasMoreTensors: count > minCount))
            {
                minCount = Tensor.TotalCount;
                return;
            }

            if (count - minCount < MinGrowth || !YoungCollections.IsDue) return;

            // Tensors that the program has held through two collections, as in a list of predictions, are in the oldest generation.
            bool isFull = minCount - minCountSinceFull >= MinGrowth && FullCollections.IsDue;
            long start = Stopwatch.GetTimestamp();
            GC.Collect(isFull ? GC.MaxGeneration : 1);
            (isFull ? FullCollections : YoungCollections).Record(Stopwatch.GetElapsedTime(start));
            minCount = count;
            if (isFull) minCountSinceFull = count;
        }
    }

    /// <summary>Frees a GPU's garbage if there may be much of it. Returns whether it has collected.</summary>
    private static bool FreeGpu(Device gpu, bool hasMoreTensors)
    {
        if (!CachingAllocator.TryGet(gpu, out CachingAllocator? allocator))
        {
            if (hasMoreTensors) CollectAndFinalize(generation: 1);
            return hasMoreTensors;
        }

        long bytes = allocator.Read(gpu.index).AllocatedBytes;
        (long sinceLast, long sinceFull) = MinGpuBytes.GetValueOrDefault(gpu.index, (bytes, bytes));
        bool collects = hasMoreTensors && HasGrown(sinceLast, bytes);
        if (collects)
        {
            CollectAndFinalize(generation: 1);
            bool isFull = HasGrown(sinceFull, allocator.Read(gpu.index).AllocatedBytes);
            if (isFull) CollectAndFinalize(GC.MaxGeneration);
            bytes = allocator.Read(gpu.index).AllocatedBytes;
            sinceLast = bytes;
            if (isFull) sinceFull = bytes;
        }

        MinGpuBytes[gpu.index] = (Math.Min(sinceLast, bytes), Math.Min(sinceFull, bytes));
        return collects;
    }

    private static bool HasGrown(long minBytes, long bytes) => bytes - minBytes >= Math.Max(MinGpuGrowth, minBytes / GpuGrowthDivisor);

    private static void CollectAndFinalize(int generation)
    {
        GC.Collect(generation);
        GC.WaitForPendingFinalizers();
    }
}
