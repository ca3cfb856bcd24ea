using System.Reflection;
using System.Runtime.InteropServices;
using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Platforms;

namespace Skein.Workloads.Trees;

/// <summary>Finds LightGBM's native library, in its package, on the library path or in Homebrew, and checks its version.</summary>
internal static unsafe class LightGbmLibrary
{
    public const string Name = "lib_lightgbm", Version = "4.7.0";

    // The library does not report its version, so it is recognized by the SHA-256 of its parameters' sorted names.
    private const string KnownParameters = "e751bb13373db2ad45bd3804a73e6b861949048430378ebfa3e23f21d63ceb37";

    private static readonly Lazy<string?> Attempt = new(Load);

    /// <summary>Why the library cannot be used; null if it is loaded.</summary>
    public static string? Problem
    {
        get
        {
            // LibTorch comes first, because its OpenMP runtime stands in for the system's.
            NativeLibTorch.Load();
            return Attempt.Value;
        }
    }

    /// <summary>How to get the library on this system.</summary>
    public static string Remedy => NativePlatform.Current.Homebrew is null
        ? $"use the package LightGBM {Version} on x64 Linux, or on x64 Windows with the Visual C++ Redistributable"
        : $"install version {Version} with brew install lightgbm";

    private static string? Load()
    {
        Assembly caller = typeof(LightGbmLibrary).Assembly;
        string source = Name;
        if (!NativeLibrary.TryLoad(Name, caller, searchPath: null, out nint library) && NativePlatform.Current.Homebrew is { } homebrew)
        {
            source = Path.Combine(homebrew, "lib", NativePlatform.Current.FileName("_lightgbm"));
            _ = NativeLibrary.TryLoad(source, out library);
        }

        if (library == 0)
        {
            string cause = FindMissingDependency(source) is { } missing ? $" until you install {missing}" : "";
            return $"{source} cannot be loaded on {RuntimeInformation.RuntimeIdentifier}{cause}";
        }

        if (HashParameters(library) != KnownParameters) return $"{source} is not version {Version}";
        NativeLibrary.SetDllImportResolver(caller, (name, _, _) => name == Name ? library : 0);
        return null;
    }

    private static string? FindMissingDependency(string source)
    {
        string file = Path.IsPathRooted(source) ? source : NativePlatform.Current.FileName("_lightgbm");
        string[] folders = (AppContext.GetData("NATIVE_DLL_SEARCH_DIRECTORIES") as string ?? "").Split(Path.PathSeparator);
        IEnumerable<string> missing =
            from folder in folders.Append(AppContext.BaseDirectory).Append("")
            let parts = LoaderErrors.Explain(Path.Combine(folder, file))?.Split(": cannot open shared object file")
            where parts is [_, _, ..] && !parts[0].Contains(Name, StringComparison.Ordinal)
            select parts[0];
        return missing.FirstOrDefault();
    }

    private static string? HashParameters(nint library)
    {
        if (!NativeLibrary.TryGetExport(library, "LGBM_DumpParamAliases", out nint function)) return null;
        var dump = (delegate* unmanaged<long, long*, byte*, int>)function;
        byte[] text = new byte[1 << 15];
        long length;
        fixed (byte* start = text)
        {
            if (dump(text.Length, &length, start) != 0 || length > text.Length) return null;
        }

        using var aliases = JsonDocument.Parse(text.AsMemory(0, (int)length - 1));
        var names = aliases.RootElement.EnumerateObject().Select(static parameter => parameter.Name).Order(StringComparer.Ordinal);
        return Convert.ToHexStringLower(SHA256.HashData(Encoding.UTF8.GetBytes(string.Join(' ', names))));
    }
}
