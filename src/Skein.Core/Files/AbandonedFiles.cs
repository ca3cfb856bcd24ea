using System.Diagnostics;
using System.Text.RegularExpressions;
using Skein.Core.Platform;

namespace Skein.Core.Files;

/// <summary>
/// Deletes the temporary files and folders, named <c>NAME.NUMBER.tmp</c>, that a process has left because it was killed during a write. A
/// service that is killed every day would otherwise collect copies of its model. A failure to delete is ignored.
/// </summary>
/// <remarks>An entry is abandoned only if it was last written before this process started, so that no writer loses its file.</remarks>
internal static partial class AbandonedFiles
{
    private const string Temporary = "tmp";

    /// <summary>Deletes those of one file or folder.</summary>
    /// <param name="path">The file or folder.</param>
    /// <param name="extension">The extension of the abandoned entries.</param>
    /// <param name="mayDelete">Null for all of them.</param>
    public static void DeleteBeside(string path, string extension = Temporary, Func<FileSystemInfo, bool>? mayDelete = null)
    {
        string name = Path.GetFileName(path);
        Delete(Path.GetDirectoryName(Path.GetFullPath(path))!, extension, isRecursive: false, IsChosen);

        bool IsChosen(FileSystemInfo entry) => FindTarget(entry) == name && mayDelete?.Invoke(entry) != false;
    }

    /// <summary>Deletes all of them in a folder. Symbolic links are not followed.</summary>
    public static void DeleteIn(string folder, bool isRecursive) =>
        Delete(folder, Temporary, isRecursive, static entry => FindTarget(entry) is not null);

    private static void Delete(string folder, string extension, bool isRecursive, Func<FileSystemInfo, bool> selects)
    {
        if (!Directory.Exists(folder)) return;
        var search = new EnumerationOptions { RecurseSubdirectories = isRecursive, AttributesToSkip = FileAttributes.ReparsePoint };
        try
        {
            FileSystemInfo[] entries = new DirectoryInfo(folder).GetFileSystemInfos($"*.{extension}", search);
            foreach (FileSystemInfo entry in entries.Where(selects).Where(PrecedesThisProcess))
            {
                if (entry is DirectoryInfo) SystemFiles.Current.DiscardDirectory(entry.FullName);
                else SystemFiles.Current.Delete(entry.FullName);
            }
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // Only space is lost, and the next writer tries again.
        }
    }

    private static string? FindTarget(FileSystemInfo entry) =>
        NumberedName().Match(Path.GetFileNameWithoutExtension(entry.Name)) is { Success: true } match ? match.Groups[1].Value : null;

    private static bool PrecedesThisProcess(FileSystemInfo entry)
    {
        using var process = Process.GetCurrentProcess();
        return entry.LastWriteTimeUtc < process.StartTime.ToUniversalTime();
    }

    // The number is a random one of 63 bits. A user's own file, such as notes.20270104.tmp, has a shorter one.
    [GeneratedRegex(@"^(.+)\.[0-9]{15,19}$")]
    private static partial Regex NumberedName();
}
