namespace Skein.Core.Platform;

/// <summary>Counters and settings that only some systems tell. This class has the answers of the others. Thread-safe.</summary>
internal class SystemCounters
{
    public static SystemCounters Current { get; } = HostSystem.IsLinux ? new LinuxCounters() : new SystemCounters();

    /// <summary>The setting of transparent huge pages and the file that holds it; null on a system without them.</summary>
    public virtual (string Setting, string File)? HugePages => null;

    /// <summary>The range of ephemeral ports; by default IANA's.</summary>
    public virtual string EphemeralPorts => "49152-65535";

    /// <summary>The folder whose free space limits shared memory; null if there is none.</summary>
    public virtual string? SharedMemoryFolder => null;

    /// <summary>Returns the CPU time that this process may use in a second, in cores; null if it has no quota.</summary>
    public virtual double? ReadCpuQuota() => null;

    /// <summary>Returns how long this thread has waited for a core and run in the kernel, and its page faults; zeros if unknown.</summary>
    public virtual (TimeSpan CoreWait, TimeSpan Kernel, long PageFaults) ReadThread() => default;
}
