using Skein.Core.Platform;
using Skein.Preprocessing.Records;

namespace Skein.Jobs.Records;

/// <summary>
/// A file for a program's rows, in the user's cache, that only this user can read. It is deleted when it is disposed or the process exits.
/// If the process is killed, the next such file deletes it.
/// </summary>
/// <remarks>
/// The data path in the run's <c>job.json</c> points to this temporary copy, so <c>--config</c> cannot be relied on to repeat the run.
/// </remarks>
internal sealed class RowsFile : IDisposable
{
    private readonly FileStream inUse;

    /// <summary>Reserves a name.</summary>
    /// <exception cref="IOException">The cache is not writable.</exception>
    public RowsFile()
    {
        string folder = UserCache.PathOf("records");
        SystemFiles.Current.CreatePrivateDirectory(folder);
        foreach (string other in Directory.GetFiles(folder, "*.csv"))
        {
            using FileStream? abandoned = TryLock(other);
            if (abandoned is not null) TryDelete(other);
        }

        FullPath = Path.Combine(Path.GetFullPath(folder), $"{Guid.NewGuid():N}{RecordsFile.Extension}");
        inUse = TryLock(FullPath) ?? throw new IOException($"cannot lock {FullPath}");
        AppDomain.CurrentDomain.ProcessExit += OnExit;
    }

    public string FullPath { get; }

    /// <summary>Creates the file. The stream has no buffer, so disposing it cannot fail.</summary>
    public FileStream Create() =>
        SystemFiles.Current.CreatePrivate(FullPath, new() { Mode = FileMode.CreateNew, Access = FileAccess.Write, BufferSize = 0 });

    /// <summary>Returns a short hash of the content.</summary>
    public string Hash() => ModelFiles.Sha256(FullPath)[..12];

    public void Dispose()
    {
        AppDomain.CurrentDomain.ProcessExit -= OnExit;
        TryDelete(FullPath);
        inUse.Dispose();
    }

    // A lock on the file itself would keep the workers from reading it.
    private static FileStream? TryLock(string path)
    {
        try
        {
            return FileLock.TryTake(Path.ChangeExtension(path, ".lock"), FileOptions.DeleteOnClose);
        }
        catch (UnauthorizedAccessException)
        {
            // On Windows, its holder is deleting it.
            return null;
        }
    }

    private static void TryDelete(string path)
    {
        try
        {
            File.Delete(RecordsFile.StringsPath(path));
            File.Delete(RecordsFile.TimesPath(path));
            SystemFiles.Current.Delete(path);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // The next file's owner tries again.
        }
    }

    private void OnExit(object? sender, EventArgs arguments) => Dispose();
}
