using System.Diagnostics;
using System.Runtime.InteropServices;

namespace Skein.Training.LibTorch.Platforms;

/// <summary>
/// Measures memory on x64 Windows. LibTorch has a private heap there, and the system cannot reset a process's peak, so this class counts
/// the calls of LibTorch's CPU allocator. It counts tensors only, and only after <see cref="ProcessMemory.Start"/>.
/// </summary>
internal sealed unsafe class WindowsProcessMemory : ProcessMemory
{
    // Slots in the virtual table of c10::Allocator, and words of a c10::DataPtr.
    private const int AllocateSlot = 1, IsSimpleSlot = 2, RawDeleterSlot = 3, DeleterWord = 1, ContextWord = 2;

    private static readonly Lock Counting = new();
    private static readonly Dictionary<nint, long> Sizes = [];
    private static nint allocate, delete;
    private static long inUse, highest, uncounted;

    public override long InUse =>
        allocate != 0 ? Volatile.Read(ref inUse) : throw new PlatformNotSupportedException("Windows does not report native allocations");

    public override long Peak => Volatile.Read(ref highest) + uncounted;

    private static nint CountingDeleter => (nint)(delegate* unmanaged<nint, void>)&Delete;

    public override void Start()
    {
        nint find = NativeLibTorch.FindExport(new("?GetCPUAllocator@c10@@YAPEAUAllocator@1@XZ"));
        if (find == 0) throw new PlatformNotSupportedException("measuring memory needs c10::GetCPUAllocator, which this LibTorch lacks");
        using var process = Process.GetCurrentProcess();
        lock (Counting)
        {
            (highest, uncounted) = (inUse, process.PeakWorkingSet64 - inUse);
            if (allocate != 0) return;
            var allocator = (nint**)CppAbi.Call(find);
            nint* table = *allocator;
            CheckSlots(table);
            (allocate, delete) = (table[AllocateSlot], (nint)CppAbi.Call(table[RawDeleterSlot], allocator));
            Replace(table + RawDeleterSlot, (nint)(delegate* unmanaged<void*, nint>)&RawDeleter);
            Replace(table + AllocateSlot, (nint)(delegate* unmanaged<void*, nint*, nint, nint*>)&Allocate);
        }
    }

    public override long BeginPeak()
    {
        long resident = Environment.WorkingSet;
        lock (Counting) (highest, uncounted) = (inUse, resident - inUse);
        return resident;
    }

    // The function between the two replaced ones is exported, so it shows that they are in their places.
    private static void CheckSlots(nint* table)
    {
        if (table[IsSimpleSlot] == NativeLibTorch.FindExport(new("?is_simple_data_ptr@Allocator@c10@@UEBA_NAEBVDataPtr@2@@Z"))) return;
        throw new PlatformNotSupportedException(
            $"cannot measure memory, because this LibTorch has an unknown c10::Allocator: {LibTorchPackage.Remedy}");
    }

    private static void Replace(nint* slot, nint function) =>
        NativePlatform.Current.Overwrite((byte*)slot, BitConverter.GetBytes(function));

    [UnmanagedCallersOnly]
    private static nint* Allocate(void* allocator, nint* result, nint bytes)
    {
        CppAbi.Call(allocate, allocator, result, (void*)bytes);
        if (result[ContextWord] == 0 || result[DeleterWord] != delete) return result;
        result[DeleterWord] = CountingDeleter;
        lock (Counting)
        {
            Sizes[result[ContextWord]] = bytes;
            highest = Math.Max(highest, inUse += bytes);
        }

        return result;
    }

    [UnmanagedCallersOnly]
    private static nint RawDeleter(void* allocator) => CountingDeleter;

    [UnmanagedCallersOnly]
    private static void Delete(nint block)
    {
        lock (Counting)
        {
            if (Sizes.Remove(block, out long bytes)) inUse -= bytes;
        }

        CppAbi.Call(delete, (void*)block);
    }
}
