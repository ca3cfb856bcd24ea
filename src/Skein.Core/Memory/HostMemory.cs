using Skein.Core.Units;

namespace Skein.Core.Memory;

/// <summary>The memory of this process's machine, or of its cgroup or job object if that has less.</summary>
internal static class HostMemory
{
    private const int UsualHighPercent = 90;

    /// <summary>Its size in bytes.</summary>
    public static double Limit
    {
        get
        {
            // Under a container's limit, TotalAvailableMemoryBytes is the managed heap's share alone.
            object? setting = GC.GetConfigurationVariables().GetValueOrDefault("GCHighMemPercent");
            long percent = Convert.ToInt64(setting, CultureInfo.InvariantCulture);
            return 100.0 * GC.GetGCMemoryInfo().HighMemoryLoadThresholdBytes / (percent > 0 ? percent : UsualHighPercent);
        }
    }

    /// <summary>Continues a sentence about a process that has lacked memory, with the limit and the remedies.</summary>
    public static string Shortage =>
        $"ran out of memory (the limit here is {Quantity.FormatBytes(Limit)}: raise it, divide the job among more machines, or use less "
        + "data, a smaller model or a smaller batch)";

    /// <summary>Returns the bytes that are free, or used by this process.</summary>
    public static double MeasureFree()
    {
        double limit = Limit;
        return Math.Min(limit, limit - MeasureLoad() + Environment.WorkingSet);
    }

    /// <summary>Returns the bytes that the managed heap may still get.</summary>
    public static long MeasureFreeForHeap() => GC.GetGCMemoryInfo().TotalAvailableMemoryBytes - MeasureLoad();

    /// <summary>Collects all garbage and returns its memory to the system, unless that would pause a host.</summary>
    public static void ReturnGarbage()
    {
        if (HostProcess.MayCollect) GC.Collect(GC.MaxGeneration, GCCollectionMode.Aggressive, blocking: true, compacting: true);
    }

    /// <summary>Returns whether an error is a failed allocation of .NET, of LibTorch on the CPU, or of other C++ code.</summary>
    public static bool IsFailedAllocation(Exception error) => error switch
    {
        OutOfMemoryException => true,
        ExternalException or InvalidOperationException => error.Message.Contains("DefaultCPUAllocator", StringComparison.Ordinal)
            || error.Message.Contains("std::bad_alloc", StringComparison.Ordinal)
            || error.Message.Contains("bad allocation", StringComparison.Ordinal),
        _ => false,
    };

    // The runtime samples the usage only when it collects, so in a host this is the usage at its last collection.
    private static long MeasureLoad()
    {
        if (HostProcess.MayCollect) GC.Collect(0);
        GCMemoryInfo last = GC.GetGCMemoryInfo();
        return last.Index > 0 ? last.MemoryLoadBytes : Environment.WorkingSet;
    }
}
