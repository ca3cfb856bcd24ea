using Skein.Core.Platform;

namespace Skein.Training.Telemetry;

/// <summary>The system's counts for a thread; 0 where it does not tell (Linux does).</summary>
/// <param name="CoreWait">How long it could have run, but had no core.</param>
/// <param name="Kernel">How long the system worked for it: page faults, and sockets where there are any.</param>
/// <param name="PageFaults">How often it waited for a page of memory.</param>
internal readonly record struct ThreadUsage(TimeSpan CoreWait, TimeSpan Kernel, long PageFaults)
{
    /// <summary>Reads those of the calling thread since it began, which takes some tens of microseconds.</summary>
    public static ThreadUsage Now()
    {
        (TimeSpan coreWait, TimeSpan kernel, long pageFaults) = SystemCounters.Current.ReadThread();
        return new ThreadUsage(coreWait, kernel, pageFaults);
    }

    /// <summary>Returns what has been added since the same thread had those.</summary>
    public ThreadUsage Since(ThreadUsage before) => new(CoreWait - before.CoreWait, Kernel - before.Kernel, PageFaults - before.PageFaults);
}
