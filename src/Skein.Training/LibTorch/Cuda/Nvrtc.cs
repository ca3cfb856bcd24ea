using System.Runtime.InteropServices;
using System.Runtime.InteropServices.Marshalling;
using System.Text;

namespace Skein.Training.LibTorch.Cuda;

/// <summary>NVIDIA's run-time compiler, which every CUDA build of LibTorch brings along. Thread-safe.</summary>
internal sealed unsafe class Nvrtc(nint library)
{
    private static readonly Lazy<Nvrtc> Installed = new(static () => Load(NvidiaLibrary.ListFolders()));

    /// <summary>The compiler that belongs to the loaded LibTorch.</summary>
    /// <exception cref="DllNotFoundException">There is none.</exception>
    public static Nvrtc OfLibTorch => Installed.Value;

    /// <summary>The compiler's version, such as 12.8.</summary>
    public Version Version
    {
        get
        {
            int major, minor;
            Check(((delegate* unmanaged<int*, int*, int>)Find("nvrtcVersion"))(&major, &minor));
            return new Version(major, minor);
        }
    }

    /// <summary>Loads the compiler from the first folder that has one, or else from the library path.</summary>
    /// <exception cref="DllNotFoundException">There is none.</exception>
    public static Nvrtc Load(IEnumerable<string> folders)
    {
        // The name has a version, and in LibTorch's archives for Linux a hash.
        string pattern = OperatingSystem.IsWindows() ? "nvrtc*.dll" : "libnvrtc*.so*";
        foreach (string folder in folders.Where(Directory.Exists))
        {
            string[] files = [.. Directory.GetFiles(folder, pattern).OrderBy(static file => file.Length)];
            ILookup<bool, string> byKind =
                files.ToLookup(static file => Path.GetFileName(file).Contains("builtins", StringComparison.Ordinal));
            // The compiler opens its built-in functions by name, which finds a library that is already loaded.
            foreach (string builtins in byKind[true]) NativeLibrary.TryLoad(builtins, out _);
            if (TryLoad(byKind[false]) is { } beside) return beside;
        }

        string[] names = OperatingSystem.IsWindows() ? ["nvrtc64_120_0.dll", "nvrtc64_130_0.dll"] : ["libnvrtc.so.12", "libnvrtc.so.13"];
        return TryLoad(names)
            ?? throw new DllNotFoundException($"{names[0]} cannot be loaded from the library path or from {NativeLibTorch.Folder}");
    }

    /// <summary>Compiles CUDA C to machine code.</summary>
    /// <param name="source">The text, which includes no header.</param>
    /// <param name="capability">The compute capability of the GPU.</param>
    /// <exception cref="NotSupportedException">The compiler has refused the source or the GPU; the message has its log.</exception>
    public byte[] Compile(string source, Version capability)
    {
        byte* text = Utf8StringMarshaller.ConvertToUnmanaged(source);
        byte* target = Utf8StringMarshaller.ConvertToUnmanaged($"--gpu-architecture=sm_{capability.Major}{capability.Minor}");
        nint program = 0;
        try
        {
            Check(((delegate* unmanaged<nint*, byte*, nint, int, nint, nint, int>)Find("nvrtcCreateProgram"))(&program, text, 0, 0, 0, 0));
            if (((delegate* unmanaged<nint, int, byte**, int>)Find("nvrtcCompileProgram"))(program, 1, &target) == 0)
            {
                return Read(program, "CUBIN");
            }

            string log = Encoding.UTF8.GetString(Read(program, "ProgramLog")).TrimEnd('\0').Trim();
            throw new NotSupportedException($"NVRTC {Version} cannot compile for compute capability {capability}: {log}");
        }
        finally
        {
            if (program != 0) _ = ((delegate* unmanaged<nint*, int>)Find("nvrtcDestroyProgram"))(&program);
            Utf8StringMarshaller.Free(text);
            Utf8StringMarshaller.Free(target);
        }
    }

    private static Nvrtc? TryLoad(IEnumerable<string> files)
    {
        foreach (string file in files)
        {
            if (NativeLibrary.TryLoad(file, out nint loaded) && NativeLibrary.TryGetExport(loaded, "nvrtcGetCUBIN", out _))
            {
                return new(loaded);
            }
        }

        return null;
    }

    private static void Check(int status)
    {
        if (status != 0) throw new NotSupportedException($"NVRTC has failed with error {status}");
    }

    private byte[] Read(nint program, string part)
    {
        nuint size;
        Check(((delegate* unmanaged<nint, nuint*, int>)Find($"nvrtcGet{part}Size"))(program, &size));
        byte[] bytes = new byte[size];
        fixed (byte* target = bytes) Check(((delegate* unmanaged<nint, byte*, int>)Find($"nvrtcGet{part}"))(program, target));
        return bytes;
    }

    private nint Find(string function) => NativeLibrary.GetExport(library, function);
}
