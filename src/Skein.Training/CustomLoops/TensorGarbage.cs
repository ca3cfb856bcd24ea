using System.Diagnostics;
using System.Runtime;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>Runs the garbage collector when the tensors of a loop without dispose scopes accumulate.</summary>
/// <remarks>
/// Only its finalizer frees such a tensor, and the collector does not see native memory. It runs when the program has allocated enough
/// managed objects, and a <see cref="DistributedLoop"/> allocates far fewer of those than TorchSharp's loader and optimizer do. Disposing
/// the tensors instead would break a program that still holds one. A loop with dispose scopes has a constant number of tensors, and so
/// causes no collection.
/// </remarks>
internal static class TensorGarbage
{
    // The number of additional tensors that is worth a collection.
    private const int MinGrowth = 16;

    // The count of tensors belongs to the process, in which several loops may run.
    private static readonly Lock Gate = new();
    private static readonly Throttle YoungCollections = new(factor: 30);
    private static readonly Throttle FullCollections = new(factor: 100);

    // The lowest counts of tensors since the last collection, and since the last full one. Finalizers run in the background, so the count
    // falls only some time after a collection.
    private static long minCount = long.MaxValue;
    private static long minCountSinceFull = long.MaxValue;

    /// <summary>Called before each iteration or batch.</summary>
    public static void CollectIfAccumulated()
    {
        lock (Gate)
        {
            long count = Tensor.TotalCount;
            minCount = Math.Min(minCount, count);
            minCountSinceFull = Math.Min(minCountSinceFull, count);
            if (count - minCount < MinGrowth || !YoungCollections.IsDue || GCSettings.LatencyMode == GCLatencyMode.NoGCRegion) return;

            // Tensors that the program has held through two collections, as in a list of predictions, are in the oldest generation.
            bool isFull = minCount - minCountSinceFull >= MinGrowth && FullCollections.IsDue;
            long start = Stopwatch.GetTimestamp();
            GC.Collect(isFull ? GC.MaxGeneration : 1);
            (isFull ? FullCollections : YoungCollections).Record(Stopwatch.GetElapsedTime(start));
            minCount = count;
            if (isFull) minCountSinceFull = count;
        }
    }
}
