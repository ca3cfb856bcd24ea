using Skein.Core.Platform;

namespace Skein.Core.Memory;

/// <summary>
/// Allocates page-aligned native memory, using huge pages where available, and pre-faults it so that first access is fast.
/// </summary>
/// <remarks>The first touch of a fresh 4 KiB page can cost microseconds: far more than the copy into it.</remarks>
internal static unsafe class NativePages
{
    // The size from which a block is worth calls to the system.
    private const int LargeBlock = 4 << 20;

    private const nuint SmallPage = 4096;
    private const nuint HugePage = 2 << 20;

    /// <summary>Allocates zeroed memory. Free it with <see cref="NativeMemory.AlignedFree"/>.</summary>
    /// <param name="bytes">How many, 0 or more; rounded up to whole pages.</param>
    public static byte* Allocate(nint bytes)
    {
        byte* memory = Reserve(bytes);
        NativeMemory.Clear(memory, Round(bytes));
        return memory;
    }

    /// <summary>Reserves address space like <see cref="Allocate"/>, but commits no pages until they are written.</summary>
    public static byte* Reserve(nint bytes)
    {
        nuint length = Round(bytes);
        byte* memory = (byte*)NativeMemory.AlignedAlloc(length, length >= HugePage ? HugePage : SmallPage);
        SystemMemory.Current.AdviseHugePages(memory, length);
        return memory;
    }

    /// <summary>Pre-faults memory from <see cref="Reserve"/> in one call, which takes half as long as faulting in each page.</summary>
    public static void Populate(byte* memory, nint bytes) => SystemMemory.Current.PopulatePages(memory, Round(bytes));

    /// <summary>Pre-faults a large block from another allocator before it is written, using huge pages where they fit.</summary>
    public static void PopulateBlock(byte* memory, nint bytes)
    {
        nuint start = ((nuint)memory + SmallPage - 1) / SmallPage * SmallPage, end = ((nuint)memory + (nuint)bytes) / SmallPage * SmallPage;
        if (end < start + HugePage) return;
        SystemMemory.Current.AdviseHugePages((void*)start, end - start);
        SystemMemory.Current.PopulatePages((void*)start, end - start);
    }

    /// <summary>
    /// Returns the pages of memory from <see cref="Reserve"/> to the operating system. The addresses stay valid, but their content is lost.
    /// </summary>
    public static void Release(byte* memory, nint bytes) => SystemMemory.Current.DiscardPages(memory, Round(bytes));

    /// <summary>
    /// Returns free heap memory to the operating system (glibc only). It takes milliseconds and causes page faults later, so call it only
    /// after freeing something large.
    /// </summary>
    public static void TrimHeap() => SystemMemory.Current.TrimHeap();

    /// <summary>
    /// Makes glibc return large blocks to the operating system as soon as they are freed. This avoids heap fragmentation, but each new
    /// large block causes page faults.
    /// </summary>
    public static void ReturnLargeBlocks() => SystemMemory.Current.MapBlocksFrom(LargeBlock);

    private static nuint Round(nint bytes)
    {
        nuint length = (nuint)Math.Max(bytes, 64);
        nuint alignment = length >= HugePage ? HugePage : SmallPage;
        return (length + alignment - 1) / alignment * alignment;
    }
}
