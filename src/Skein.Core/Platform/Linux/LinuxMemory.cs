using Microsoft.Win32.SafeHandles;
using Skein.Core.Platform.Posix;

namespace Skein.Core.Platform.Linux;

/// <summary>
/// A segment is a memory file without a name, which others open through its owner's <c>/proc</c> entry: it can have huge pages and cannot
/// be left behind, however the job ends. Waiting threads sleep on a futex.
/// </summary>
/// <remarks>
/// Files in <c>/dev/shm</c> can outlive a killed job, and usually lack huge pages: the page faults on first use of 4 KiB pages can take
/// tens of times longer than copying data into them. A file from <c>memfd_create</c> gets huge pages according to the kernel's
/// <c>shmem_enabled</c> setting, which most systems set to <c>advise</c>. The cost is that all ranks must run as the same user and in the
/// same PID namespace; otherwise they fail with an error that suggests TCP. Other operating systems use a temporary file that is deleted
/// once all ranks have mapped it.
/// </remarks>
internal sealed unsafe partial class LinuxMemory : PosixMemory
{
    private const int FutexWait = 0, FutexWake = 1;
    private const int DiscardAdvice = 4, HugePageAdvice = 14, PopulateAdvice = 23;
    private const int MappingThreshold = -3, MaxMappings = -4;
    private const int MaskBytes = 128;

    private static readonly nint FutexCall = RuntimeInformation.ProcessArchitecture switch
    {
        Architecture.X64 => 202,
        Architecture.Arm64 => 98,
        _ => 0,
    };

    public override int CurrentCore => sched_getcpu() + 1;

    public override bool HasZerosBeforeBlocks { get; } = AllocatesWithGlibc();

    public override SharedSegment Create(string name, long length)
    {
        const int CloseOnExec = 1;
        int descriptor = memfd_create(name, CloseOnExec);
        if (descriptor < 0) return base.Create(name, length);
        var file = new FileStream(new SafeFileHandle(descriptor, ownsHandle: true), FileAccess.ReadWrite, 0);
        return Map(file, length, $"/proc/{Environment.ProcessId}/fd/{descriptor}");
    }

    public override void Sleep(int* word, int seen, int milliseconds)
    {
        nint* limit = stackalloc nint[] { milliseconds / 1000, milliseconds % 1000 * 1_000_000 };
        if (FutexCall == 0) base.Sleep(word, seen, milliseconds);
        else _ = syscall(FutexCall, word, FutexWait, seen, limit, null, 0);
    }

    public override void Wake(int* word, int sleepers)
    {
        if (FutexCall != 0) _ = syscall(FutexCall, word, FutexWake, int.MaxValue, null, null, 0);
    }

    public override bool LeaveCore()
    {
        byte* allowed = stackalloc byte[MaskBytes], others = stackalloc byte[MaskBytes];
        if (sched_getaffinity(0, MaskBytes, allowed) < 0) return false;
        new Span<byte>(allowed, MaskBytes).CopyTo(new Span<byte>(others, MaskBytes));
        int core = sched_getcpu();
        others[core / 8] &= (byte)~(1 << (core % 8));
        if (sched_setaffinity(0, MaskBytes, others) != 0) return false;
        _ = sched_setaffinity(0, MaskBytes, allowed);
        return true;
    }

    public override IDisposable? PinThread(IReadOnlyList<int> processors)
    {
        byte[] before = new byte[MaskBytes], pinned = new byte[MaskBytes];
        fixed (byte* mask = before)
        {
            // This fails on a host with more processors than the mask has bits.
            if (sched_getaffinity(0, MaskBytes, mask) < 0) return null;
        }

        foreach (int processor in processors) pinned[processor / 8] |= (byte)(1 << (processor % 8));
        return TrySetAffinity(pinned) ? new OnDispose(() => TrySetAffinity(before)) : null;
    }

    public override void AdviseHugePages(void* address, nuint length) => _ = madvise(address, length, HugePageAdvice);

    public override void DiscardPages(void* address, nuint length) => _ = madvise(address, length, DiscardAdvice);

    // Before Linux 5.14 they are faulted in on first access.
    public override void PopulatePages(void* address, nuint length) => _ = madvise(address, length, PopulateAdvice);

    public override void TrimHeap() => WithGlibc(static () => malloc_trim(0));

    public override void MapBlocksFrom(int bytes) => WithGlibc(() => mallopt(MappingThreshold, bytes) + mallopt(MaxMappings, 1 << 16));

    // Libraries call the first malloc in the program's search order, whether it was preloaded or linked into the host.
    private static bool AllocatesWithGlibc()
    {
        // The loader of musl answers to glibc's file name too.
        if (!NativeLibrary.TryLoad("libc.so.6", out nint libc) || !NativeLibrary.TryGetExport(libc, "gnu_get_libc_version", out _))
        {
            return false;
        }

        return NativeLibrary.TryGetExport(NativeLibrary.GetMainProgramHandle(), "malloc", out nint used)
            && used == NativeLibrary.GetExport(libc, "malloc");
    }

    private static bool TrySetAffinity(byte[] processors)
    {
        fixed (byte* mask = processors) return sched_setaffinity(0, MaskBytes, mask) == 0;
    }

    private static void WithGlibc(Func<int> call)
    {
        try
        {
            _ = call();
        }
        catch (EntryPointNotFoundException)
        {
            // The C library is not glibc.
        }
    }

    [LibraryImport("libc")]
    [SuppressGCTransition]
    private static partial int sched_getcpu();

    [LibraryImport("libc")]
    private static partial int sched_getaffinity(int thread, nuint length, byte* mask);

    [LibraryImport("libc")]
    private static partial int sched_setaffinity(int thread, nuint length, byte* mask);

    [LibraryImport("libc")]
    private static partial nint syscall(nint number, int* word, int operation, int value, nint* timeout, int* word2, int value3);

    [LibraryImport("libc", StringMarshalling = StringMarshalling.Utf8)]
    private static partial int memfd_create(string name, uint flags);

    [LibraryImport("libc")]
    private static partial int madvise(void* address, nuint length, int advice);

    [LibraryImport("libc")]
    private static partial int malloc_trim(nuint padding);

    [LibraryImport("libc")]
    private static partial int mallopt(int parameter, int value);
}
