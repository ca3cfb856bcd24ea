using Skein.Core.Platform.Linux;
using Skein.Core.Platform.Posix;
using Skein.Core.Platform.Windows;

namespace Skein.Core.Platform;

/// <summary>Counters and settings that only some systems tell. This class has the answers of the others. Thread-safe.</summary>
internal class SystemCounters
{
    public static SystemCounters Current { get; } = Create();

    /// <summary>The setting of transparent huge pages and the file that holds it; null on a system without them.</summary>
    public virtual (string Setting, string File)? HugePages => null;

    /// <summary>The range of ephemeral ports; by default IANA's.</summary>
    public virtual string EphemeralPorts => "49152-65535";

    /// <summary>The folder whose free space limits shared memory; null if there is none.</summary>
    public virtual string? SharedMemoryFolder => null;

    /// <summary>Reads a file of <see cref="FindMemoryKillCounter"/>; returns null if it cannot be read, or has no count.</summary>
    public static long? ReadMemoryKills(string counter) =>
        long.TryParse(KernelFile.Line(counter, "oom_kill "), CultureInfo.InvariantCulture, out long kills) ? kills : null;

    /// <summary>
    /// Returns the file whose line <c>oom_kill N</c> counts the processes of this one's container or machine that the system has killed for
    /// lack of memory. Null on a system that fails the allocation instead, or has no such count.
    /// </summary>
    public virtual string? FindMemoryKillCounter() => null;

    /// <summary>Returns the CPU time that this process may use in a second, in cores; null if it has no quota.</summary>
    public virtual double? ReadCpuQuota() => null;

    /// <summary>Returns the number of <see cref="PhysicalCores"/> that this process may run on; 0 if unknown.</summary>
    public virtual int CountPhysicalCores() => 0;

    /// <summary>Returns how long this thread has waited for a core and run in the kernel, and its page faults; zeros if unknown.</summary>
    public virtual (TimeSpan CoreWait, TimeSpan Kernel, long PageFaults) ReadThread() => default;

    private static SystemCounters Create()
    {
        if (HostSystem.IsLinux) return new LinuxCounters();
        if (OperatingSystem.IsWindows()) return new WindowsCounters();
        return OperatingSystem.IsMacOS() ? new MacCounters() : new SystemCounters();
    }
}
