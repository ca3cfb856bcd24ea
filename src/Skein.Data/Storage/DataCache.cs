using System.Security.Cryptography;
using System.Text;
using Skein.Core.Files;
using Skein.Core.Platform;
using Skein.Core.Units;

namespace Skein.Data.Storage;

/// <summary>
/// A size-limited folder of immutable files, such as downloads and encoded tables, that processes share. An entry appears by rename, so a
/// kill leaves only a temporary file, which the next writer removes. The least recently used entries make room; open ones stay.
/// Thread-safe.
/// </summary>
/// <remarks>
/// Adding an entry also evicts the entries that have not been used for a week.
/// Each running process can exceed the size limit by 1/32 of it, or by one cached file if that is more.
/// </remarks>
/// <param name="folder">The folder, which is created on the first write and which only its owner can read.</param>
/// <param name="limit">The most bytes; null for half of the disk space that would be free without the cache.</param>
internal sealed class DataCache(string folder, long? limit = null)
{
    internal const string FolderVariable = "SKEIN_DATA_CACHE";

    private const string LimitVariable = "SKEIN_DATA_CACHE_SIZE";
    private const int KeyLength = 40, ScansPerLimit = 32;

    private static readonly TimeSpan Lifetime = TimeSpan.FromDays(7), Heartbeat = TimeSpan.FromSeconds(5),
        LongestSilence = TimeSpan.FromMinutes(2);

    private static DataCache? shared;
    private readonly Lock accounting = new();

    // The bytes that may be added before the folder is scanned again; a scan for every small entry would take quadratic time.
    private long credit;

    /// <summary>The user's cache, or the folder <c>SKEIN_DATA_CACHE</c>, limited by <c>SKEIN_DATA_CACHE_SIZE</c>.</summary>
    /// <exception cref="ArgumentException">The variable is not a size.</exception>
    public static DataCache Default => shared ??= new(DefaultFolder, ReadSize(LimitVariable));

    /// <summary>The cache's folder.</summary>
    public string Folder => folder;

    internal long? Limit => limit;

    // Eviction deletes files, so the entries never stand directly in a folder that the user has named.
    private static string DefaultFolder => Environment.GetEnvironmentVariable(FolderVariable) is { Length: > 0 } given
        ? Path.GetFullPath(Path.Combine(given, "skein-rows"))
        : UserCache.PathOf("rows");

    /// <summary>Returns the size that an environment variable holds, or null if it is not set.</summary>
    /// <exception cref="ArgumentException">The variable is not a size.</exception>
    public static long? ReadSize(string variable) => Environment.GetEnvironmentVariable(variable) is { Length: > 0 } text
        ? Quantity.ParseBytes(text) ?? throw new ArgumentException($"{variable} is '{text}': give a size such as 512MiB or 20GiB")
        : null;

    /// <summary>Opens an entry, which is not evicted while it is open. Returns null if there is none.</summary>
    public FileStream? Find(string key)
    {
        FileStream? entry = null;
        try
        {
            entry = Open(PathOf(key));
            File.SetLastWriteTimeUtc(entry.SafeFileHandle, DateTime.UtcNow);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // Absent or being evicted; or present in a read-only cache.
        }

        return entry;
    }

    /// <summary>
    /// Waits until no other thread or process is creating an entry, and keeps them waiting until the result is disposed. The lock only
    /// avoids duplicate work, so this returns null if the folder is not writable or the holder's heartbeat has stopped for two minutes.
    /// </summary>
    public IDisposable? Reserve(string key)
    {
        string path = $"{PathOf(key)}.lock";
        try
        {
            CreateFolder();
            FileStream? file = FileLock.Wait(path, LongestSilence, () => File.GetLastWriteTimeUtc(path).Ticks, FileOptions.DeleteOnClose);
            return file is null ? null : new Reservation(file);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            return null;
        }
    }

    /// <summary>Makes room for an entry, writes it and opens it. The caller should hold its <see cref="Reserve"/>.</summary>
    /// <param name="key">Any text that identifies the content.</param>
    /// <param name="length">The entry's size in bytes.</param>
    /// <param name="write">Writes the content.</param>
    /// <exception cref="IOException">The entry exceeds the limit, or cannot be written.</exception>
    public FileStream Add(string key, long length, Action<FileStream> write)
    {
        string path = PathOf(key);
        CreateFolder();
        lock (accounting)
        {
            if (credit < length) credit = MakeRoom(length, Path.GetFileName(path));
            credit -= length;
        }

        DurableFile.Write(path, write, ownerOnly: true);
        return Open(path);
    }

    /// <summary>Returns the most bytes that the cache can hold now; 0 if its folder cannot be created.</summary>
    internal long MeasureCapacity()
    {
        try
        {
            CreateFolder();
            return ComputeCapacity(new DirectoryInfo(folder).GetFiles().Where(static file => file.Exists).Sum(static file => file.Length));
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            return 0;
        }
    }

    private static FileStream Open(string path) =>
        new(path, FileMode.Open, FileAccess.Read, FileShare.Read | FileShare.Delete, bufferSize: 0, FileOptions.RandomAccess);

    /// <summary>Locks a file that is deleted when the lock is released. Returns null if the file is open elsewhere.</summary>
    private static FileStream? TryLock(string path) => FileLock.TryTake(path, FileOptions.DeleteOnClose);

    private string PathOf(string key) =>
        Path.Combine(folder, Convert.ToHexStringLower(SHA256.HashData(Encoding.UTF8.GetBytes(key)))[..KeyLength]);

    private void CreateFolder() => SystemFiles.Current.CreatePrivateDirectory(folder);

    private long ComputeCapacity(long used)
    {
        long disk = used + SystemFiles.Current.FreeBytes(folder);
        return Math.Min(limit ?? disk / 2, disk);
    }

    /// <returns>The bytes that may now be added, at least <paramref name="length"/>.</returns>
    private long MakeRoom(long length, string own)
    {
        FileInfo[] files = [.. new DirectoryInfo(folder).GetFiles()
            .Where(static file => file.Exists && file.Name.Length >= KeyLength).OrderBy(static file => file.LastWriteTimeUtc)];
        long used = files.Sum(static file => file.Length);
        long max = ComputeCapacity(used), wanted = Math.Max(length, max / ScansPerLimit);
        foreach (FileInfo file in length <= max ? files : [])
        {
            bool isLeftover = file.Name.Length > KeyLength && file.Name != $"{own}.lock";
            bool isStale = used + wanted > max || DateTime.UtcNow - file.LastWriteTimeUtc > Lifetime;
            if ((isLeftover || isStale) && TryRemove(file, own)) used -= file.Length;
        }

        return length <= max - used
            ? Math.Min(wanted, max - used)
            : throw new IOException(
                $"{Quantity.FormatBytes(length)} do not fit into the cache {folder}, whose limit is {Quantity.FormatBytes(max)}"
                + $"{(length <= max ? $" with {Quantity.FormatBytes(used)} in use" : "")}: raise {LimitVariable}, or set XDG_CACHE_HOME "
                + "to a folder on a larger disk");
    }

    private bool TryRemove(FileInfo file, string own)
    {
        // An entry's reservation covers the moments when its writer has no file open. Releasing an abandoned one deletes it.
        string key = file.Name[..KeyLength];
        using FileStream? reservation = key == own ? null : TryLock(Path.Combine(folder, $"{key}.lock"));
        if ((reservation is null && key != own) || file.Extension == ".lock") return false;
        using FileStream? unused = TryLock(file.FullName);
        return unused is not null;
    }

    private sealed class Reservation(FileStream file) : IDisposable
    {
        private readonly Timer heartbeat = new(static state => Touch((FileStream)state!), file, Heartbeat, Heartbeat);

        public void Dispose()
        {
            heartbeat.Dispose();
            file.Dispose();
        }

        private static void Touch(FileStream file)
        {
            try
            {
                File.SetLastWriteTimeUtc(file.SafeFileHandle, DateTime.UtcNow);
            }
            catch (Exception error) when (error is IOException or UnauthorizedAccessException or ObjectDisposedException)
            {
                // Released meanwhile; otherwise the waiters will do the work themselves.
            }
        }
    }
}
