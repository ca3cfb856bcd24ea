using System.Runtime.InteropServices;

namespace Skein.Training.LibTorch.Platforms;

/// <summary>LibTorch on Windows.</summary>
internal sealed unsafe class WindowsPlatform : NativePlatform
{
    private static readonly string[] VisualCppRuntime = ["vcruntime140.dll", "vcruntime140_1.dll", "msvcp140.dll"];

    public override string? PackageRuntime => RuntimeInformation.ProcessArchitecture switch
    {
        Architecture.X64 => "win-x64",
        Architecture.Arm64 => "win-arm64",
        _ => null,
    };

    // Unlike dlsym, GetProcAddress does not search a library's dependencies, so each library needs its own handle.
    public override IReadOnlyList<string> Libraries => ["libiomp5md", "c10", CpuLibrary];

    public override string CudaDriver => "nvcuda.dll";

    public override CppAbi? Abi { get; } = IsX64 ? new MsvcAbi() : null;

    public override ProcessMemory? Memory { get; } = IsX64 ? new WindowsProcessMemory() : null;

    public override string FileName(string library) => $"{library}.dll";

    public override string NameOf(NativeSymbol symbol) => symbol.Msvc;

    public override nint Load(string path)
    {
        // OpenMP's library contains Intel's Fortran runtime, which would abort the process on Ctrl-C before any earlier handler runs.
        Environment.SetEnvironmentVariable("FOR_DISABLE_CONSOLE_CTRL_HANDLER", "1");
        try
        {
            nint library = NativeLibrary.Load(path);
            if (Path.GetFileName(path) == FileName(CudaLibrary)) LoadCudaPlugins(Path.GetDirectoryName(path)!);
            return library;
        }
        catch (DllNotFoundException error)
            when (Array.Find(VisualCppRuntime, static name => !NativeLibrary.TryLoad(name, out _)) is { } missing)
        {
            throw new DllNotFoundException(
                $"{path} needs {missing}: install the Visual C++ Redistributable from "
                + "https://learn.microsoft.com/cpp/windows/latest-supported-vc-redist", error);
        }
    }

    public override void Overwrite(byte* address, ReadOnlySpan<byte> content)
    {
        const int writeCopy = 8;
        int before;
        if (VirtualProtect(address, (nuint)content.Length, writeCopy, &before) == 0) throw Refused();
        content.CopyTo(new Span<byte>(address, content.Length));
        if (VirtualProtect(address, (nuint)content.Length, before, &before) == 0) throw Refused();
    }

    // cuDNN and NVRTC load their parts by name on first use, and Windows does not look for them in LibTorch's folder.
    private static void LoadCudaPlugins(string folder)
    {
        foreach (string pattern in (string[])["cudnn*.dll", "*nvrtc*.dll"])
        {
            foreach (string path in Directory.EnumerateFiles(folder, pattern)) NativeLibrary.TryLoad(path, out _);
        }
    }

    [DllImport("kernel32", SetLastError = true)]
    private static extern int VirtualProtect(void* address, nuint length, int protection, int* before);
}
