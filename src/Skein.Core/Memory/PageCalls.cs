using System.Runtime.InteropServices;

namespace Skein.Collectives.Memory;

/// <summary>The calls of Linux and glibc behind <see cref="NativePages"/>. They do nothing on other systems.</summary>
internal static unsafe partial class PageCalls
{
    private const int DiscardAdvice = 4;
    private const int HugePageAdvice = 14;
    private const int PopulateAdvice = 23;
    private const int MappingThreshold = -3;
    private const int MostMappings = -4;

    public static void AdviseHugePages(void* address, nuint length)
    {
        if (OperatingSystem.IsLinux()) _ = madvise(address, length, HugePageAdvice);
    }

    /// <summary>Frees whole pages of private memory.</summary>
    public static void DiscardPages(void* address, nuint length)
    {
        if (OperatingSystem.IsLinux()) _ = madvise(address, length, DiscardAdvice);
    }

    /// <summary>Pre-faults whole pages of private memory. Before Linux 5.14 they are faulted in on first access.</summary>
    public static void PopulatePages(void* address, nuint length)
    {
        if (OperatingSystem.IsLinux()) _ = madvise(address, length, PopulateAdvice);
    }

    public static void TrimHeap() => WithGlibc(static () => malloc_trim(0));

    /// <summary>Gives blocks of at least this size their own mapping, which is released when they are freed.</summary>
    public static void MapBlocksFrom(int bytes) => WithGlibc(() => mallopt(MappingThreshold, bytes) + mallopt(MostMappings, 1 << 16));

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
    private static partial int madvise(void* address, nuint length, int advice);

    [LibraryImport("libc")]
    private static partial int malloc_trim(nuint padding);

    [LibraryImport("libc")]
    private static partial int mallopt(int parameter, int value);
}
