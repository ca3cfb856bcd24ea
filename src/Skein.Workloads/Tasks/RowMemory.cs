using Skein.Core.Memory;

namespace Skein.Workloads.Tasks;

/// <summary>Limits the memory that a worker gives to encoded rows.</summary>
internal static class RowMemory
{
    public const string Variable = "SKEIN_DATA_MEMORY";

    private const long WorkerBytes = 256 << 20, MinBytes = 16 << 20;

    /// <summary>Returns <c>SKEIN_DATA_MEMORY</c>, or else a quarter of each local worker's share of the free memory.</summary>
    /// <exception cref="ArgumentException">The variable is not a size.</exception>
    public static long MeasureBudget(int localWorkers)
    {
        if (DataCache.ReadSize(Variable) is { } given) return given;

        long share = HostMemory.MeasureFreeForHeap() / Math.Max(1, localWorkers);
        return Math.Max(MinBytes, (share - WorkerBytes) / 4);
    }

    /// <summary>Returns the fewest workers whose budgets hold some rows, from 1 to <paramref name="max"/>.</summary>
    public static int CountWorkers(long rowBytes, long budget, int max) =>
        (int)Math.Clamp(Math.Ceiling((double)rowBytes / Math.Max(1, budget)), 1, max);
}
