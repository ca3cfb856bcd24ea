using System.Diagnostics;
using Skein.Core.Runs;

namespace Skein.Training.Recording;

/// <summary>Tells the files that a user's program keeps in its run directory from Skein's, which alone may be replaced.</summary>
internal static class ProgramFiles
{
    private const string Descriptors = "/proc/self/fd";

    // The kernel stamps files with a coarse clock.
    private static readonly TimeSpan ClockResolution = TimeSpan.FromMilliseconds(50);

    /// <summary>Returns whether this process has a file open.</summary>
    public static bool IsOpen(string path)
    {
        if (!File.Exists(path)) return false;
        try
        {
            using var probe = new FileStream(path, FileMode.Open, FileAccess.Write, FileShare.ReadWrite | FileShare.Delete, bufferSize: 0);
            if (!Directory.Exists(Descriptors)) return false;
            // The probe's own descriptor gives the path without symbolic links.
            string? target = TargetOf(Path.Combine(Descriptors, $"{probe.SafeFileHandle.DangerousGetHandle()}"));
            return Directory.EnumerateFileSystemEntries(Descriptors).Count(descriptor => TargetOf(descriptor) == target) > 1;
        }
        catch (IOException)
        {
            // It is open without sharing.
            return true;
        }
    }

    /// <summary>Returns whether a file exists and was last written before this process started.</summary>
    public static bool IsFromEarlierRun(string path)
    {
        using var process = Process.GetCurrentProcess();
        return File.Exists(path) && File.GetLastWriteTimeUtc(path) < process.StartTime.ToUniversalTime() - ClockResolution;
    }

    /// <summary>Returns whether a JSON file is missing or has a field that marks it as Skein's.</summary>
    public static bool IsReplaceable(RunWriter run, string name, string field) =>
        !File.Exists(run.PathOf(name)) || RunReader.ReadObject(run.FullPath, name).TryGetProperty(field, out _);

    private static string? TargetOf(string descriptor)
    {
        try
        {
            return new FileInfo(descriptor).LinkTarget;
        }
        catch (IOException)
        {
            // Another thread has closed it.
            return null;
        }
    }
}
