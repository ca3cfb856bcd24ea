using System.Diagnostics.CodeAnalysis;
using Skein.Training.LibTorch.Platforms;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch.Cuda;

/// <summary>LibTorch's allocator of GPU memory, a <c>c10::DeviceAllocator</c>. Thread-safe.</summary>
/// <remarks>
/// LibTorch exports no function for its statistics or its cache, so this class calls virtual methods. It does so only after three probes:
/// the object's class, the layout of that class's virtual table, and the statistics of a known allocation.
/// </remarks>
internal sealed unsafe class CachingAllocator
{
    // The virtual methods after the destructor. Those of c10::Allocator come first.
    private const int Allocate = 0, IsSimpleDataPtr = 1, CopyData = 3, Initialized = 4, EmptyCacheMethod = 5, GetDeviceStats = 7;
    private const int ResetPeakStats = 9, GetMemoryInfo = 10;

    // DeviceStats has about 130 numbers. It starts with arrays of three Stats: that of all pools, and those of the small and the large one.
    private const int MaxStatsLength = 1024, AllocatedBytes = 4 * 12, ReservedBytes = 5 * 12;

    // The numbers of a Stat.
    private const int Current = 0, Peak = 1, Total = 2;

    private static readonly Lazy<CachingAllocator?> Instance = new(Locate);

    private readonly nint** self;
    private bool? countsBytes;

    private CachingAllocator(nint** self) => this.self = self;

    private static bool IsMsvc => NativePlatform.Current.Abi is MsvcAbi;

    // A virtual destructor takes one slot under Microsoft's compiler, and otherwise two.
    private static int FirstSlot => IsMsvc ? 1 : 2;

    /// <summary>Returns false if this LibTorch's allocator fails a probe. The first call allocates a few bytes on the GPU.</summary>
    public static bool TryGet(Device gpu, [NotNullWhen(true)] out CachingAllocator? allocator)
    {
        allocator = Instance.Value;
        return allocator is not null && (allocator.countsBytes ??= allocator.ProbeStatistics(gpu));
    }

    /// <summary>Returns the statistics of a GPU, whose index must be that of a visible one.</summary>
    public GpuMemory Read(int gpu)
    {
        long* stats = stackalloc long[MaxStatsLength];
        ReadStats(gpu, stats);
        return new GpuMemory(stats[AllocatedBytes + Current], stats[AllocatedBytes + Peak], stats[ReservedBytes + Current]);
    }

    /// <summary>Frees the cached blocks of all GPUs. After a device's error, it would end the process.</summary>
    public void EmptyCache()
    {
        // The argument is the pair of zeros that names the default pool. Microsoft's compiler passes it by its address.
        long* pool = stackalloc long[] { 0, 0 };
        CppAbi.Call(FindMethod(EmptyCacheMethod), self, IsMsvc ? pool : null, null);
    }

    private static CachingAllocator? Locate()
    {
        nint getAllocator = NativeLibTorch.FindExport(
            new("_ZN3c1012GetAllocatorERKNS_10DeviceTypeE", "?GetAllocator@c10@@YAPEAUAllocator@1@AEBW4DeviceType@1@@Z"));
        var table = (nint*)NativeLibTorch.FindExport(new("_ZTVN3c1015DeviceAllocatorE", "??_7DeviceAllocator@c10@@6B@"));
        if (NativePlatform.Current.Abi is null || getAllocator == 0 || table is null || !cuda.is_available()) return null;

        // GCC's symbol starts with an offset and the class's type_info.
        nint* slots = IsMsvc ? table : table + 2;
        sbyte deviceType = (sbyte)TorchSharp.DeviceType.CUDA;
        var allocator = (nint**)CppAbi.Call(getAllocator, &deviceType);
        bool isDeviceAllocator = IsMsvc || IsDerived((nint*)(*allocator)[-1], (nint*)slots[-1]);
        return isDeviceAllocator && HasKnownLayout(slots + FirstSlot) ? new CachingAllocator(allocator) : null;
    }

    // The type_info of a class with one base is a virtual table, a name and the base's type_info. Any other kind has another table.
    private static bool IsDerived(nint* type, nint* ancestor)
    {
        while (type != ancestor && type[0] == ancestor[0]) type = (nint*)type[2];
        return type == ancestor;
    }

    // The slots of the abstract methods all hold one function, so a method that was added or removed would shift their pattern.
    private static bool HasKnownLayout(nint* methods)
    {
        for (int method = IsSimpleDataPtr; method <= GetMemoryInfo; method++)
        {
            bool isAbstract = method is >= CopyData and <= ResetPeakStats;
            if ((methods[method] == methods[Allocate]) != isAbstract) return false;
        }

        return true;
    }

    private bool ProbeStatistics(Device gpu)
    {
        const int probeBytes = 1000;
        using Tensor first = empty(1, uint8, gpu);
        if ((byte)CppAbi.Call(FindMethod(Initialized), self) != 1) return false;
        long* stats = stackalloc long[MaxStatsLength];
        ReadStats(first.device_index, stats);
        long totalBefore = stats[AllocatedBytes + Total];

        using Tensor second = empty(probeBytes, uint8, gpu);
        ReadStats(first.device_index, stats);
        return stats[AllocatedBytes + Total] >= totalBefore + probeBytes && stats[ReservedBytes + Current] >= probeBytes;
    }

    private void ReadStats(int gpu, long* stats)
    {
        if (NativePlatform.Current.Abi!.PassesThisBeforeResult) CppAbi.Call(FindMethod(GetDeviceStats), self, stats, (void*)gpu);
        else CppAbi.Call(FindMethod(GetDeviceStats), stats, self, (void*)gpu);
    }

    private nint FindMethod(int method) => (*self)[FirstSlot + method];
}
