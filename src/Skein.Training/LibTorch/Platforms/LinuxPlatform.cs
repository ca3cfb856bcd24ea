using System.Globalization;
using System.Runtime.InteropServices;
using System.Security.Cryptography;
using Microsoft.Win32.SafeHandles;
using Skein.Core.Files;
using Skein.Core.Platform;

namespace Skein.Training.LibTorch.Platforms;

/// <summary>LibTorch on Linux.</summary>
internal sealed unsafe class LinuxPlatform : NativePlatform
{
    private const int Read = 1, Write = 2, Execute = 4;

    public override string? PackageRuntime => IsX64 ? "linux-x64" : null;

    public override IReadOnlyList<string> Libraries => ["torch", CpuLibrary];

    public override string CudaDriver => "libcuda.so.1";

    public override CppAbi? Abi { get; } = IsX64 && !HostSystem.ImitatesMac ? new GccAbi() : null;

    public override ProcessMemory Memory { get; } =
        HostSystem.IsLinux ? new LinuxProcessMemory() : new SampledProcessMemory(LinuxProcessMemory.CountAllocated);

    public override string? Homebrew => HostSystem.IsLinux ? null : new MacPlatform().Homebrew;

    public override string FileName(string library) => $"lib{library}.so";

    /// <summary>conda-forge's builds need the newer libstdc++ beside them, but .NET has already loaded the system's.</summary>
    public override nint Load(string path)
    {
        const string runtime = "libstdc++.so.6";
        string own = Path.Join(Path.GetDirectoryName(path), runtime);
        try
        {
            return base.Load(path);
        }
        catch (DllNotFoundException e) when (e.Message.Contains($"{runtime}: version", StringComparison.Ordinal) && File.Exists(own))
        {
            throw new DllNotFoundException($"{path} needs a newer libstdc++ than the system's: set LD_PRELOAD={own}", e);
        }
    }

    /// <summary>With GCC 12's libstdc++ (Debian 12, Ubuntu 22.04), loads a rewritten copy from the user's cache, or from memory.</summary>
    public override (nint Handle, string Path) LoadBinding(string path)
    {
        try
        {
            return (Load(path), path);
        }
        catch (DllNotFoundException e) when (e.Message.Contains(GlibcxxRewrite.MissingVersion, StringComparison.Ordinal))
        {
            return LoadRewritten(path);
        }
    }

    /// <summary>
    /// The runtime maps assemblies shared and read-only, so they cannot be made writable. A changed private copy of the pages takes their
    /// place in one system call.
    /// </summary>
    public override void Overwrite(byte* address, ReadOnlySpan<byte> content)
    {
        const int privateAnonymous = 0x22, mayMoveFixed = 3;
        if (!HostSystem.IsLinux)
        {
            // The tests run the POSIX implementations on Linux.
            new MacPlatform().Overwrite(address, content);
            return;
        }

        (nint first, byte[] pages) = ChangedPages(address, content);
        var length = (nuint)pages.Length;
        nint copy = Map(0, length, Read | Write, privateAnonymous, -1, 0);
        if (copy == -1) throw Refused();
        Marshal.Copy(pages, 0, copy, pages.Length);
        if (Protect(copy, length, ProtectionOf(first)) != 0 || Remap(copy, length, length, mayMoveFixed, first) == -1) throw Refused();
    }

    public override void TuneRuntime(int? threads)
    {
        const int trimThreshold = -1, topPad = -2, mmapMax = -4;
        // In the C library's own environment, which OpenMP reads and the runtime's copy does not write to.
        if (threads is not null) _ = SetVariable(ProcessTuning.ThreadsVariable, $"{threads}", overwrite: 0);
        try
        {
            // Tensors come and go with every step. By default glibc maps and unmaps large ones each time, and the kernel then hands out
            // every page anew, which costs more than the arithmetic. With these settings freed memory stays in the process and is reused.
            _ = SetAllocatorOption(mmapMax, 0);
            _ = SetAllocatorOption(trimThreshold, int.MaxValue);
            // Threads other than the main one allocate from heaps of 64 MiB. Without this padding, glibc unmaps each empty heap.
            _ = SetAllocatorOption(topPad, 64 << 20);
        }
        catch (EntryPointNotFoundException)
        {
            // C libraries other than glibc have no such settings.
        }
    }

    public override void UseHugePages()
    {
        // LibTorch would warn on a kernel without them.
        if (Directory.Exists("/sys/kernel/mm/transparent_hugepage")) _ = SetVariable("THP_MEM_ALLOC_ENABLE", "1", overwrite: 0);
    }

    internal static bool IsWritable(nint address) => (ProtectionOf(address) & Write) != 0;

    private static int ProtectionOf(nint address)
    {
        const string maps = "/proc/self/maps";
        foreach (string line in File.Exists(maps) ? File.ReadLines(maps) : [])
        {
            // 7fdd48283000-7fdd48400000 r--s …
            string[] fields = line.Split(['-', ' '], 3);
            nuint start = nuint.Parse(fields[0], NumberStyles.HexNumber), end = nuint.Parse(fields[1], NumberStyles.HexNumber);
            if ((nuint)address < start || (nuint)address >= end) continue;
            return Read | (fields[2][1] == 'w' ? Write : 0) | (fields[2][2] == 'x' ? Execute : 0);
        }

        return Read;
    }

    private (nint Handle, string Path) LoadRewritten(string binding)
    {
        try
        {
            return LoadCopy(GlibcxxRewrite.Apply(File.ReadAllBytes(binding)));
        }
        catch (Exception e) when (e is DllNotFoundException or InvalidDataException or IOException or UnauthorizedAccessException)
        {
            throw new DllNotFoundException(
                $"{binding} needs version {GlibcxxRewrite.MissingVersion} of libstdc++.so.6, which this system lacks "
                + "(Debian 13, Ubuntu 24.04, Fedora 38, RHEL 10 and later have it), "
                + $"and no copy could be made to do without: {e.Message}", e);
        }
    }

    private (nint Handle, string Path) LoadCopy(byte[] content)
    {
        string name = FileName(BindingLibrary);
        try
        {
            string path = UserCache.PathOf("native", Convert.ToHexStringLower(SHA256.HashData(content)), name);
            DurableFile.WriteOnce(path, content);
            return (Load(path), path);
        }
        catch (Exception e) when (e is IOException or UnauthorizedAccessException or DllNotFoundException)
        {
            // A container may have no writable folder, or only one that is mounted noexec.
            const uint CloseOnExec = 1;
            int descriptor = CreateMemoryFile(name, CloseOnExec);
            if (descriptor < 0) throw;
            // It stays open, because the loader would take another file with the same number for this library.
            using var file = new SafeFileHandle(descriptor, ownsHandle: false);
            RandomAccess.Write(file, content, fileOffset: 0);
            string path = $"/proc/self/fd/{descriptor}";
            return (Load(path), path);
        }
    }

    [DllImport("libc", EntryPoint = "memfd_create")]
    private static extern int CreateMemoryFile([MarshalAs(UnmanagedType.LPUTF8Str)] string name, uint flags);

    [DllImport("libc", EntryPoint = "mmap", SetLastError = true)]
    private static extern nint Map(nint address, nuint length, int protection, int flags, int file, nint offset);

    [DllImport("libc", EntryPoint = "mprotect", SetLastError = true)]
    private static extern int Protect(nint address, nuint length, int protection);

    [DllImport("libc", EntryPoint = "mremap", SetLastError = true)]
    private static extern nint Remap(nint address, nuint length, nuint newLength, int flags, nint newAddress);

    [DllImport("libc", EntryPoint = "mallopt")]
    private static extern int SetAllocatorOption(int option, int value);

    [DllImport("libc", EntryPoint = "setenv")]
    private static extern int SetVariable(
        [MarshalAs(UnmanagedType.LPUTF8Str)] string name, [MarshalAs(UnmanagedType.LPUTF8Str)] string value, int overwrite);
}
