using System.Buffers.Text;
using Microsoft.Win32.SafeHandles;

namespace Skein.Core.Platform.Linux;

internal sealed unsafe partial class LinuxCounters : SystemCounters
{
    public override (string Setting, string File)? HugePages
    {
        get
        {
            const string Enabled = "/sys/kernel/mm/transparent_hugepage/enabled";
            return (KernelFile.Line(Enabled) ?? "not supported by this kernel", Enabled);
        }
    }

    public override string EphemeralPorts => KernelFile.Line("/proc/sys/net/ipv4/ip_local_port_range")?.Replace('\t', '-') ?? "unknown";

    public override string? SharedMemoryFolder => Directory.Exists(SharedSegment.LinuxFolder) ? SharedSegment.LinuxFolder : null;

    public override string? FindMemoryKillCounter() => new ControlGroups().FindMemoryKillCounter() ?? "/proc/vmstat";

    public override double? ReadCpuQuota() => CpuQuota.Read();

    public override int CountPhysicalCores() => NumaNodes.ListCores().Sum(static cores => cores.Length);

    public override (TimeSpan CoreWait, TimeSpan Kernel, long PageFaults) ReadThread()
    {
        // The C library's rusage: seconds and microseconds of the program and of the system, four sizes, minor and major faults, and more.
        const int OfThread = 1;
        long* usage = stackalloc long[18];
        return getrusage(OfThread, usage) == 0
            ? (ReadCoreWait(), TimeSpan.FromSeconds(usage[2], microseconds: usage[3]), usage[8] + usage[9])
            : default;
    }

    private static TimeSpan ReadCoreWait()
    {
        try
        {
            using SafeFileHandle file = File.OpenHandle("/proc/thread-self/schedstat");
            Span<byte> fields = stackalloc byte[64];
            fields = fields[..RandomAccess.Read(file, fields, 0)];
            return Utf8Parser.TryParse(fields[(fields.IndexOf((byte)' ') + 1)..], out long nanoseconds, out _)
                ? new TimeSpan(nanoseconds / TimeSpan.NanosecondsPerTick)
                : TimeSpan.Zero;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            return TimeSpan.Zero;
        }
    }

    [LibraryImport("libc")]
    private static partial int getrusage(int who, long* usage);
}
