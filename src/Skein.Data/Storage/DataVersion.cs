using System.ComponentModel;
using System.Runtime.InteropServices;
using Microsoft.Win32.SafeHandles;

namespace Skein.Data;

/// <summary>Detects changes to a table's files from their metadata, without reading them.</summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public static class DataVersion
{
    private const int OfDescriptor = 0x1000, ChangeTime = 0x80, ChangeTimeIndex = 12, StatusLength = 32;

    /// <summary>Returns a text that changes when a file of the table is added, removed, replaced or modified.</summary>
    /// <param name="path">As for <see cref="Table.Open(string, TableOptions?)"/>.</param>
    /// <exception cref="FileNotFoundException">The path matches no table file.</exception>
    public static string Of(string path) =>
        string.Join('\n', LocalFiles.Find(path, []).Select(static file => $"{file.Name} {file.Length} {file.Version}"));

    /// <summary>On Linux this includes the inode's change time, since tools such as <c>cp -p</c> restore the modification time.</summary>
    internal static string Of(FileStream file)
    {
        var status = new long[StatusLength];
        if (OperatingSystem.IsLinux()) _ = ReadStatus(file.SafeFileHandle, [0], OfDescriptor, ChangeTime, status);
        return $"{file.Name} {File.GetLastWriteTimeUtc(file.SafeFileHandle).Ticks} {status[ChangeTimeIndex]}.{status[ChangeTimeIndex + 1]}";
    }

    [DllImport("libc", EntryPoint = "statx")]
    private static extern int ReadStatus(SafeFileHandle file, byte[] path, int flags, int mask, [Out] long[] status);
}
