using System.Runtime.InteropServices;

namespace Skein.Training.LibTorch.Platforms;

/// <summary>
/// Loads those of NVIDIA's libraries that PyTorch's CUDA wheel for Linux cannot find by itself. The wheel keeps them in packages beside
/// its own. cuDNN, cuSPARSE and NVRTC ask the system for them by name, so <c>import torch</c> loads them in advance too.
/// </summary>
internal static class WheelLibraries
{
    private static readonly string[] Patterns = ["libnvJitLink.so.*", "libnvrtc-builtins.so.*", "libnvrtc.so.*"];

    /// <param name="directory">The folder of LibTorch's libraries. Nothing happens unless it is a wheel's.</param>
    public static void Load(string directory)
    {
        string packages = Path.GetFullPath(Path.Combine(directory, "..", "..", "nvidia"));
        if (!Directory.Exists(packages)) return;
        IEnumerable<string> files =
            from package in Directory.GetDirectories(packages)
            let folder = Path.Combine(package, "lib")
            where Directory.Exists(folder)
            from pattern in Patterns
            from file in Directory.GetFiles(folder, pattern)
            select file;

        // Most jobs need none of them, and the library that does reports a missing one.
        foreach (string file in files) _ = NativeLibrary.TryLoad(file, out _);
    }
}
