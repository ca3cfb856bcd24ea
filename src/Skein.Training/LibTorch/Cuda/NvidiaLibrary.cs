using System.Collections.Concurrent;
using System.Runtime.InteropServices;

namespace Skein.Training.LibTorch.Cuda;

/// <summary>One of NVIDIA's libraries. It is located, and each function is bound, on first use. Thread-safe.</summary>
/// <param name="probe">A function that every version exports.</param>
/// <param name="files">The library's file names, in order of preference.</param>
internal sealed class NvidiaLibrary(string probe, params string[] files)
{
    // Relative to LibTorch's lib folder. PyTorch's wheels keep NVIDIA's libraries in packages of their own.
    private static readonly string[] Folders =
        [".", "../../nvidia/nccl/lib", "../../nvidia/cuda_runtime/lib", "../../nvidia/cuda_nvrtc/lib", "../../nvidia/cu13/lib"];

    private readonly Lazy<Func<string, nint>?> exports = new(() => Candidates(files).FirstOrDefault(find => find(probe) != 0));
    private readonly ConcurrentDictionary<string, nint> bound = new();

    /// <summary>Why the library cannot be used; null if it is loaded.</summary>
    public string? Problem =>
        exports.Value is null ? $"{files[0]} cannot be loaded from the library path or from {NativeLibTorch.Folder}" : null;

    /// <summary>Returns the address of a function.</summary>
    /// <exception cref="DllNotFoundException">The library or the function is missing.</exception>
    public nint this[string function] => Find(function) is not 0 and var address
        ? address
        : throw new DllNotFoundException(Problem ?? $"{files[0]} lacks {function}: install the version that LibTorch was built with");

    /// <summary>Returns the folders in which the loaded LibTorch may have brought NVIDIA's libraries along.</summary>
    public static IEnumerable<string> ListFolders() => Folders.Select(static folder => $"{NativeLibTorch.Folder}/{folder}");

    /// <summary>Returns the address of a function, or 0 if it is missing.</summary>
    public nint Find(string function) => exports.Value is { } find ? bound.GetOrAdd(function, find) : 0;

    // The copy that LibTorch uses comes first: a preloaded one, or one of its dependencies, whatever that file is called.
    private static IEnumerable<Func<string, nint>> Candidates(string[] files)
    {
        yield return ExportsOf(NativeLibrary.GetMainProgramHandle());
        yield return static function => NativeLibTorch.FindExport(new(function));
        IEnumerable<string> beside = ListFolders().SelectMany(_ => files, static (folder, file) => $"{folder}/{file}");
        foreach (string path in files.Concat(beside))
        {
            if (NativeLibrary.TryLoad(path, out nint library)) yield return ExportsOf(library);
        }
    }

    private static Func<string, nint> ExportsOf(nint library) =>
        function => NativeLibrary.TryGetExport(library, function, out nint address) ? address : 0;
}
