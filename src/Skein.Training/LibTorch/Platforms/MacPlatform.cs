using System.Runtime.InteropServices;

namespace Skein.Training.LibTorch;

/// <summary>LibTorch on macOS. It uses POSIX calls only, so that it can be tested on Linux.</summary>
internal sealed unsafe class MacPlatform : NativePlatform
{
    public override string? PackageRuntime => RuntimeInformation.ProcessArchitecture == Architecture.Arm64 ? "osx-arm64" : null;

    // libtorch_cpu names Homebrew's path of libomp. The package's copy has the same install name, so once loaded it satisfies that link.
    public override IReadOnlyList<string> Libraries => ["omp", "c10", CpuLibrary, "torch"];

    public override string? CudaDriver => null;

    public override string FileName(string library) => $"lib{library}.dylib";

    /// <summary>
    /// The runtime maps assemblies shared and read-only, and macOS has no <c>mremap</c>. Mapping a temporary file with the changed pages
    /// over them replaces them in one system call.
    /// </summary>
    public override void Overwrite(byte* address, ReadOnlySpan<byte> content)
    {
        const int read = 1, privateFixed = 0x12;
        (nint first, byte[] pages) = ChangedPages(address, content);
        using var file = File.OpenHandle(
            Path.GetTempFileName(), FileMode.Open, FileAccess.ReadWrite, FileShare.None, FileOptions.DeleteOnClose);
        RandomAccess.Write(file, pages, 0);
        if (Map(first, (nuint)pages.Length, read, privateFixed, (int)file.DangerousGetHandle(), 0) == -1) throw Refused();
    }

    [DllImport("libc", EntryPoint = "mmap", SetLastError = true)]
    private static extern nint Map(nint address, nuint length, int protection, int flags, int file, nint offset);
}
