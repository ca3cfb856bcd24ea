using System.Runtime.InteropServices;
using System.Text;

namespace Skein.Training.LibTorch.Platforms;

/// <summary>Asks the loader of Linux or macOS why a library cannot be loaded. The exceptions of .NET 11 leave that reason out.</summary>
internal static unsafe class LoaderErrors
{
    private const int Lazy = 1;

    /// <summary>Returns the loader's message; null if the library loads, and on Windows.</summary>
    public static string? Explain(string path)
    {
        if (OperatingSystem.IsWindows()) return null;
        // Looking a function up clears the message, so both are looked up first.
        nint process = NativeLibrary.GetMainProgramHandle();
        var open = (delegate* unmanaged<byte*, int, nint>)NativeLibrary.GetExport(process, "dlopen");
        var readError = (delegate* unmanaged<nint>)NativeLibrary.GetExport(process, "dlerror");
        fixed (byte* name = Encoding.UTF8.GetBytes($"{path}\0"))
        {
            return open(name, Lazy) == 0 ? Marshal.PtrToStringUTF8(readError()) : null;
        }
    }
}
