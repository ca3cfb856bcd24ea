using System.Runtime.InteropServices;

namespace Skein.Training.LibTorch.Platforms;

/// <summary>LibTorch on macOS. Except for the allocator's statistics, it uses POSIX calls, which are tested on Linux.</summary>
internal sealed unsafe class MacPlatform : NativePlatform
{
    public override string? PackageRuntime => RuntimeInformation.ProcessArchitecture == Architecture.Arm64 ? "osx-arm64" : null;

    // libtorch_cpu names Homebrew's path of libomp. The package's copy has the same install name, so once loaded it satisfies that link.
    public override IReadOnlyList<string> Libraries => ["omp", "c10", CpuLibrary, "torch"];

    public override string? CudaDriver => null;

    public override ProcessMemory Memory { get; } = new SampledProcessMemory(CountAllocated);

    public override string Homebrew =>
        Environment.GetEnvironmentVariable("HOMEBREW_PREFIX") is { Length: > 0 } prefix ? prefix : "/opt/homebrew";

    public override string FileName(string library) => $"lib{library}.dylib";

    public override string NameOf(NativeSymbol symbol) => symbol.Libcpp ?? symbol.Itanium;

    /// <summary>
    /// The runtime maps assemblies shared and read-only, and macOS has no <c>mremap</c>. Mapping a temporary file with the changed pages
    /// over them replaces them in one system call.
    /// </summary>
    public override void Overwrite(byte* address, ReadOnlySpan<byte> content)
    {
        const int read = 1, privateFixed = 0x12;
        (nint first, byte[] pages) = ChangedPages(address, content);
        try
        {
            using var file = File.OpenHandle(
                Path.GetTempFileName(), FileMode.Open, FileAccess.ReadWrite, FileShare.None, FileOptions.DeleteOnClose);
            RandomAccess.Write(file, pages, 0);
            if (Map(first, (nuint)pages.Length, read, privateFixed, (int)file.DangerousGetHandle(), 0) == -1) throw Refused();
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            throw new IOException(
                $"patching TorchSharp needs a temporary file in {Path.GetTempPath()} ({error.Message.TrimEnd('.')}): "
                + "set TMPDIR to a writable folder", error);
        }
    }

    private static long CountAllocated()
    {
        // The words of malloc_statistics_t are the blocks in use, their bytes, the most bytes so far, and the reserved bytes.
        long* statistics = stackalloc long[4];
        const nint allZones = 0;
        GetZoneStatistics(allZones, statistics);
        return statistics[1];
    }

    [DllImport("libc", EntryPoint = "malloc_zone_statistics")]
    private static extern void GetZoneStatistics(nint zone, long* statistics);

    [DllImport("libc", EntryPoint = "mmap", SetLastError = true)]
    private static extern nint Map(nint address, nuint length, int protection, int flags, int file, nint offset);
}
