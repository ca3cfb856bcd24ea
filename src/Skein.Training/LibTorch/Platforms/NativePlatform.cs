using System.Runtime.InteropServices;

namespace Skein.Training.LibTorch.Platforms;

/// <summary>The name under which LibTorch exports a function, for each family of compilers.</summary>
/// <param name="Itanium">The name from GCC and Clang.</param>
/// <param name="Msvc">The name from Microsoft's compiler.</param>
internal readonly record struct NativeSymbol(string Itanium, string Msvc)
{
    /// <summary>A C function, whose name is the same on every system.</summary>
    public NativeSymbol(string name) : this(name, name) { }

    /// <summary>The name from Clang with libc++, if the signature has a type of the standard library; otherwise null.</summary>
    public string? Libcpp { get; init; }
}

/// <summary>The differences between operating systems in loading LibTorch and calling into it.</summary>
internal abstract unsafe class NativePlatform
{
    /// <summary>LibTorch's libraries, named without a system's prefix and extension.</summary>
    public const string CpuLibrary = "torch_cpu", CudaLibrary = "torch_cuda", BindingLibrary = "LibTorchSharp";

    public static NativePlatform Current { get; } =
        OperatingSystem.IsWindows() ? new WindowsPlatform() : OperatingSystem.IsMacOS() ? new MacPlatform() : new LinuxPlatform();

    /// <summary>The runtime identifier in the name of LibTorch's NuGet package; null if there is none for this processor.</summary>
    public abstract string? PackageRuntime { get; }

    /// <summary>The libraries of a CPU build in the order of loading. A build that links one of them statically lacks its file.</summary>
    public abstract IReadOnlyList<string> Libraries { get; }

    /// <summary>The file name of the NVIDIA driver's library; null on a system without CUDA.</summary>
    public abstract string? CudaDriver { get; }

    /// <summary>The layout of C++ objects; null where it has not been verified.</summary>
    public virtual CppAbi? Abi => null;

    /// <summary>The way to measure memory; null where there is none.</summary>
    public virtual ProcessMemory? Memory => null;

    /// <summary>Homebrew's folder, on a system that takes libraries without a NuGet package from there; otherwise null.</summary>
    public virtual string? Homebrew => null;

    protected static bool IsX64 => RuntimeInformation.ProcessArchitecture == Architecture.X64;

    /// <summary>Returns a library's file name, such as <c>libtorch_cpu.so</c> for <c>torch_cpu</c>.</summary>
    public abstract string FileName(string library);

    /// <summary>Returns the name that this system's builds of LibTorch export.</summary>
    public virtual string NameOf(NativeSymbol symbol) => symbol.Itanium;

    /// <summary>Loads one of LibTorch's libraries, and returns its handle.</summary>
    /// <exception cref="DllNotFoundException">The library or one of its dependencies cannot be loaded.</exception>
    public virtual nint Load(string path) => NativeLibrary.TryLoad(path, out nint library)
        ? library
        : throw new DllNotFoundException($"{path} cannot be loaded: {LoaderErrors.Explain(path)}");

    /// <summary>Loads TorchSharp's binding, and returns the file that was loaded: <paramref name="path"/> or an adapted copy.</summary>
    /// <exception cref="DllNotFoundException">The binding cannot be loaded.</exception>
    public virtual (nint Handle, string Path) LoadBinding(string path) => (Load(path), path);

    /// <summary>Changes read-only memory of a loaded file, while other threads may be reading it. The file stays unchanged.</summary>
    /// <exception cref="IOException">The system refused.</exception>
    public abstract void Overwrite(byte* address, ReadOnlySpan<byte> content);

    /// <summary>Makes the settings of the C runtime that speed up training, before LibTorch is loaded.</summary>
    /// <param name="threads">The default number of OpenMP threads; null leaves it unchanged.</param>
    public virtual void TuneRuntime(int? threads) { }

    /// <summary>Makes LibTorch ask for huge pages for large tensors. It has no effect once a tensor has been created.</summary>
    public virtual void UseHugePages() { }

    protected static IOException Refused() => new($"cannot change a loaded library in memory: {Marshal.GetLastPInvokeErrorMessage()}");

    /// <summary>
    /// Returns the first of the pages around an address, and a copy of those pages with <paramref name="content"/> in it.
    /// </summary>
    protected static (nint First, byte[] Pages) ChangedPages(byte* address, ReadOnlySpan<byte> content)
    {
        nint page = Environment.SystemPageSize, first = (nint)address & -page, end = ((nint)address + content.Length + page - 1) & -page;
        byte[] pages = new ReadOnlySpan<byte>((void*)first, (int)(end - first)).ToArray();
        content.CopyTo(pages.AsSpan((int)((nint)address - first)));
        return (first, pages);
    }
}
