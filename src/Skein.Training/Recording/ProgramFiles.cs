using System.Diagnostics;
using Skein.Core.Platform;
using Skein.Core.Runs;

namespace Skein.Training.Recording;

/// <summary>Tells the files that a user's program keeps in its run directory from Skein's, which alone may be replaced.</summary>
internal static class ProgramFiles
{
    // The kernel stamps files with a coarse clock.
    private static readonly TimeSpan ClockResolution = TimeSpan.FromMilliseconds(50);

    /// <summary>Returns whether this process has a file open.</summary>
    public static bool IsOpen(string path) => File.Exists(path) && SystemFiles.Current.IsOpen(path);

    /// <summary>Returns whether a file exists and was last written before this process started.</summary>
    public static bool IsFromEarlierRun(string path)
    {
        using var process = Process.GetCurrentProcess();
        return File.Exists(path) && File.GetLastWriteTimeUtc(path) < process.StartTime.ToUniversalTime() - ClockResolution;
    }

    /// <summary>Returns whether a JSON file is missing or has a field that marks it as Skein's.</summary>
    public static bool IsReplaceable(RunWriter run, string name, string field) =>
        !File.Exists(run.PathOf(name)) || RunReader.ReadObject(run.FullPath, name).TryGetProperty(field, out _);
}
