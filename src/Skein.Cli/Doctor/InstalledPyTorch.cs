using System.ComponentModel;
using System.Diagnostics;
using System.Globalization;
using System.Text.RegularExpressions;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Platforms;

namespace Skein.Cli.Doctor;

/// <summary>The CUDA build of LibTorch that a PyTorch from pip or conda has brought.</summary>
/// <param name="Folder">The folder of its libraries.</param>
/// <param name="Version">Its version; null if it is too old to have the header that states it.</param>
internal sealed partial record InstalledPyTorch(string Folder, Version? Version)
{
    // Importing the package would take seconds.
    private const string PrintFolder = "import importlib.util as u; print(u.find_spec('torch').submodule_search_locations[0])";

    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(10);

    /// <summary>Looks into the Python on the <c>PATH</c> and the active conda environment. Prefers a version that Skein loads.</summary>
    public static InstalledPyTorch? Find()
    {
        string? package = AskPython("python3") ?? AskPython("python");
        List<string> folders = package is null ? [] : [Path.Combine(package, "lib")];
        if (Environment.GetEnvironmentVariable("CONDA_PREFIX") is { Length: > 0 } conda)
        {
            // Windows uses the second.
            folders.AddRange(Path.Combine(conda, "lib"), Path.Combine(conda, "Library", "bin"));
        }

        return folders.Select(Open).OfType<InstalledPyTorch>().MaxBy(static found => LibTorchVersions.Accepts(found.Version));
    }

    /// <summary>Returns the build in a folder of libraries; null unless it is one for CUDA.</summary>
    public static InstalledPyTorch? Open(string folder)
    {
        var library = new FileInfo(Path.Combine(folder, NativePlatform.Current.FileName(NativePlatform.CudaLibrary)));
        if (!library.Exists) return null;

        // conda's Python package has only links to the libraries, which find their dependencies beside their targets.
        string real = Path.GetDirectoryName((library.ResolveLinkTarget(returnFinalTarget: true) ?? library).FullName)!;
        return new(real, ReadVersion(Path.Combine(real, "..", "include", "torch", "headeronly", "version.h")));
    }

    /// <summary>Returns the environment variables that make Skein load this build.</summary>
    public IEnumerable<(string Name, string Value)> ListVariables()
    {
        yield return (NativeLibTorch.FolderVariable, Folder);

        // A conda environment's C++ library is usually newer than the system's, which .NET would load first.
        string runtime = Path.Combine(Folder, "libstdc++.so.6");
        if (File.Exists(runtime)) yield return ("LD_PRELOAD", runtime);
    }

    private static Version? ReadVersion(string header)
    {
        if (!File.Exists(header)) return null;
        MatchCollection parts = VersionPart().Matches(File.ReadAllText(header));
        int[] numbers = [.. parts.Select(static part => int.Parse(part.Groups[1].Value, CultureInfo.InvariantCulture))];
        return numbers is [var major, var minor, var patch] ? new(major, minor, patch) : null;
    }

    private static string? AskPython(string python)
    {
        var start = new ProcessStartInfo(python, ["-c", PrintFolder]) { RedirectStandardOutput = true, RedirectStandardError = true };
        // Otherwise Python would import from the working folder.
        start.Environment["PYTHONSAFEPATH"] = "1";
        try
        {
            using Process process = Process.Start(start)!;
            if (process.WaitForExit(Patience)) return process.ExitCode == 0 ? process.StandardOutput.ReadToEnd().Trim() : null;
            process.Kill(entireProcessTree: true);
            return null;
        }
        catch (Win32Exception)
        {
            return null;
        }
    }

    [GeneratedRegex(@"^#define TORCH_VERSION_(?:MAJOR|MINOR|PATCH) ([0-9]{1,4})\b", RegexOptions.Multiline)]
    private static partial Regex VersionPart();
}
