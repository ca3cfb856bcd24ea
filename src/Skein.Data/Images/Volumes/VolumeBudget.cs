namespace Skein.Data.Images;

/// <summary>Limits the volumes that a process has open by its memory, however many cores it has. Thread-safe.</summary>
/// <param name="capacity">The most bytes in use. A larger volume is opened alone.</param>
internal sealed class VolumeBudget(long capacity)
{
    // Eight workers on a host then take half of its memory.
    private const int MemoryParts = 16;
    private const long MostBytes = 4L << 30, CollectedBytes = 16 << 20;

    private readonly object gate = new();
    private long used;

    public static VolumeBudget Shared { get; } = new(Math.Min(MostBytes, GC.GetGCMemoryInfo().TotalAvailableMemoryBytes / MemoryParts));

    /// <summary>Returns the most bytes in use while all cores work on volumes of these sizes.</summary>
    public long EstimatePeak(long[] volumes) =>
        Math.Max(volumes.Max(), Math.Min(capacity, volumes.OrderDescending().Take(Environment.ProcessorCount).Sum()));

    /// <summary>Runs work once its bytes are free. The work must wait for no other volume or rank, so that every wait here ends.</summary>
    public T Run<T>(long bytes, Func<T> work)
    {
        if (bytes == 0) return work();
        lock (gate)
        {
            while (used > 0 && used + bytes > capacity) Monitor.Wait(gate);
            used += bytes;
        }

        long before = GC.GetTotalAllocatedBytes();
        try
        {
            return work();
        }
        finally
        {
            // The runtime would keep several dead volumes before it collects them.
            bool leavesGarbage = Math.Min(bytes, GC.GetTotalAllocatedBytes() - before) >= CollectedBytes;
            if (leavesGarbage) GC.Collect(GC.MaxGeneration, GCCollectionMode.Aggressive, blocking: true, compacting: true);
            lock (gate)
            {
                used -= bytes;
                Monitor.PulseAll(gate);
            }
        }
    }
}
