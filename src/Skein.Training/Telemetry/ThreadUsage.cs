using System.Buffers.Text;
using System.Runtime.InteropServices;
using Microsoft.Win32.SafeHandles;

namespace Skein.Training.Telemetry;

/// <summary>The system's counts for a thread; 0 where it does not tell (Linux does).</summary>
/// <param name="CoreWait">How long it could have run, but had no core.</param>
/// <param name="Kernel">How long the system worked for it: page faults, and sockets where there are any.</param>
/// <param name="PageFaults">How often it waited for a page of memory.</param>
internal readonly record struct ThreadUsage(TimeSpan CoreWait, TimeSpan Kernel, long PageFaults)
{
    private const int OfThread = 1;

    /// <summary>Reads those of the calling thread since it began, which takes some tens of microseconds.</summary>
    public static unsafe ThreadUsage Now()
    {
        // The C library's rusage: seconds and microseconds of the program and of the system, four sizes, minor and major faults, and more.
        long* usage = stackalloc long[18];
        return OperatingSystem.IsLinux() && ReadUsage(OfThread, usage) == 0
            ? new ThreadUsage(ReadCoreWait(), TimeSpan.FromSeconds(usage[2], microseconds: usage[3]), usage[8] + usage[9])
            : default;
    }

    /// <summary>Returns what has been added since the same thread had those.</summary>
    public ThreadUsage Since(ThreadUsage before) => new(CoreWait - before.CoreWait, Kernel - before.Kernel, PageFaults - before.PageFaults);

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

    [DllImport("libc", EntryPoint = "getrusage")]
    private static extern unsafe int ReadUsage(int who, long* usage);
}
