using System.Runtime.InteropServices;

namespace Skein.Collectives.Transports.SharedMemory;

/// <summary>The few system calls of Linux that .NET does not expose. Elsewhere the callers take their portable way.</summary>
internal static unsafe partial class Posix
{
    private const int FutexWait = 0;
    private const int MaskBytes = 128;
    private const int FutexWake = 1;

    private static readonly nint FutexCall = RuntimeInformation.ProcessArchitecture switch
    {
        Architecture.X64 => 202,
        Architecture.Arm64 => 98,
        _ => 0,
    };

    public static bool HasFutex { get; } = OperatingSystem.IsLinux() && FutexCall != 0;

    /// <summary>The number of the core that this thread runs on, from 1; 0 where only the system knows.</summary>
    public static int CurrentCore => OperatingSystem.IsLinux() ? sched_getcpu() + 1 : 0;

    /// <summary>Moves this thread to another core, of those that it may use; false where there is none.</summary>
    public static bool LeaveCore()
    {
        if (!OperatingSystem.IsLinux()) return false;
        byte* allowed = stackalloc byte[MaskBytes], others = stackalloc byte[MaskBytes];
        if (sched_getaffinity(0, MaskBytes, allowed) < 0) return false;
        new Span<byte>(allowed, MaskBytes).CopyTo(new Span<byte>(others, MaskBytes));
        int core = sched_getcpu();
        others[core / 8] &= (byte)~(1 << (core % 8));
        if (sched_setaffinity(0, MaskBytes, others) != 0) return false;
        _ = sched_setaffinity(0, MaskBytes, allowed);
        return true;
    }

    /// <summary>Sleeps while <c>*word == expected</c>, for <paramref name="milliseconds"/> at most.</summary>
    public static void Sleep(int* word, int expected, int milliseconds)
    {
        var limit = new TimeSpec { Seconds = milliseconds / 1000, Nanoseconds = milliseconds % 1000 * 1_000_000 };
        _ = syscall(FutexCall, word, FutexWait, expected, &limit, null, 0);
    }

    public static void WakeAll(int* word) => _ = syscall(FutexCall, word, FutexWake, int.MaxValue, null, null, 0);

    /// <summary>A file without a name, in memory; -1 when the kernel refuses.</summary>
    public static int CreateMemoryFile(string name) => memfd_create(name, 1);

    public static int Truncate(int file, long length) => ftruncate(file, length);

    [LibraryImport("libc")]
    [SuppressGCTransition]
    private static partial int sched_getcpu();

    [LibraryImport("libc")]
    private static partial int sched_getaffinity(int thread, nuint length, byte* mask);

    [LibraryImport("libc")]
    private static partial int sched_setaffinity(int thread, nuint length, byte* mask);

    [LibraryImport("libc")]
    private static partial nint syscall(nint number, int* word, int operation, int value, TimeSpec* timeout, int* word2, int value3);

    [LibraryImport("libc", StringMarshalling = StringMarshalling.Utf8)]
    private static partial int memfd_create(string name, uint flags);

    [LibraryImport("libc")]
    private static partial int ftruncate(int file, long length);

    private struct TimeSpec
    {
        public nint Seconds;
        public nint Nanoseconds;
    }
}
