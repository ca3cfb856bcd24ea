using Skein.Core.Memory;
using Skein.Core.Units;

namespace Skein.Data.Images.Volumes;

/// <summary>Limits the volumes that a process has open by its memory, however many cores it has. Thread-safe.</summary>
/// <remarks>The open scans of a worker take a sixteenth of the memory, and at most 4 GiB. Further scans wait.</remarks>
/// <param name="capacity">The most bytes in use. A larger volume is opened alone.</param>
internal sealed class VolumeBudget(long capacity)
{
    // Eight workers on a host then take half of its memory.
    private const int MemoryParts = 16;
    private const long MaxBytes = 4L << 30, CollectedBytes = 16 << 20;

    private readonly object gate = new();
    private long used;

    public static VolumeBudget Shared { get; } = new(Math.Min(MaxBytes, GC.GetGCMemoryInfo().TotalAvailableMemoryBytes / MemoryParts));

    /// <summary>The longest wait during which no volume is closed.</summary>
    public TimeSpan StallTimeout { get; init; } = TimeSpan.FromMinutes(30);

    /// <summary>Returns the most bytes in use while all cores work on volumes of these sizes.</summary>
    public long EstimatePeak(long[] volumes) =>
        Math.Max(volumes.Max(), Math.Min(capacity, volumes.OrderDescending().Take(Environment.ProcessorCount).Sum()));

    /// <summary>Runs work once its bytes are free. The work must wait for no other volume or rank.</summary>
    /// <exception cref="IOException">The wait has exceeded the <see cref="StallTimeout"/>.</exception>
    public T Run<T>(long bytes, Func<T> work)
    {
        if (bytes == 0) return work();
        Reserve(bytes);
        long before = GC.GetTotalAllocatedBytes();
        try
        {
            return work();
        }
        finally
        {
            // The runtime would keep several dead volumes before it collects them.
            bool leavesGarbage = Math.Min(bytes, GC.GetTotalAllocatedBytes() - before) >= CollectedBytes;
            if (leavesGarbage) HostMemory.ReturnGarbage();
            lock (gate)
            {
                used -= bytes;
                Monitor.PulseAll(gate);
            }
        }
    }

    private void Reserve(long bytes)
    {
        lock (gate)
        {
            while (used > 0 && used + bytes > capacity)
            {
                if (Monitor.Wait(gate, StallTimeout)) continue;
                throw new IOException(
                    $"a scan has waited {StallTimeout.TotalMinutes:0} minutes for {Quantity.FormatBytes(bytes)} of memory, and none of the "
                    + "open scans was finished in that time: check the disk or the network share that holds them");
            }

            used += bytes;
        }
    }
}
