using Skein.Core.Platform;

namespace Skein.Core.Files;

/// <summary>
/// Takes exclusive locks between processes. A lock is an open file, so the operating system releases it however its holder ends, and a
/// leftover lock file is harmless.
/// </summary>
internal static class FileLock
{
    private static readonly TimeSpan Poll = TimeSpan.FromMilliseconds(20);

    /// <summary>Locks a file, creating it if necessary. Returns null if it is locked already.</summary>
    /// <exception cref="IOException">The file cannot be created.</exception>
    public static FileStream? TryTake(string path, FileOptions options = FileOptions.None)
    {
        try
        {
            return new(path, FileMode.OpenOrCreate, FileAccess.ReadWrite, SystemFiles.Current.LockSharing, bufferSize: 0, options);
        }
        // EWOULDBLOCK on Linux and on macOS, and Windows' sharing violation.
        catch (IOException error) when (error.HResult is 11 or 35 or unchecked((int)0x80070020))
        {
            return null;
        }
    }

    /// <summary>Waits for a lock as long as its holder makes progress. Returns null once the holder has stalled.</summary>
    /// <param name="path">The lock file.</param>
    /// <param name="patience">The longest time without progress.</param>
    /// <param name="progress">Returns a number that changes while the holder works.</param>
    /// <param name="options">The options of the lock file.</param>
    /// <param name="clock">Measures the wait.</param>
    /// <param name="cancellationToken">Ends the wait.</param>
    /// <exception cref="IOException">The file cannot be created.</exception>
    public static async Task<FileStream?> WaitAsync(
        string path, TimeSpan patience, Func<long> progress, FileOptions options, TimeProvider clock, CancellationToken cancellationToken)
    {
        long changed = clock.GetTimestamp(), seen = 0;
        while (true)
        {
            if (TryTake(path, options) is { } file) return file;
            long latest = progress();
            if (latest != seen) changed = clock.GetTimestamp();
            seen = latest;
            if (clock.GetElapsedTime(changed) > patience) return null;
            await Task.Delay(Poll, clock, cancellationToken).ConfigureAwait(false);
        }
    }

    /// <summary>Does the same as <see cref="WaitAsync"/>, but blocks.</summary>
    public static FileStream? Wait(string path, TimeSpan patience, Func<long> progress, FileOptions options = FileOptions.None) =>
        WaitAsync(path, patience, progress, options, TimeProvider.System, CancellationToken.None).GetAwaiter().GetResult();
}
