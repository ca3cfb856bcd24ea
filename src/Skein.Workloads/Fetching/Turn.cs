using Skein.Core.Files;

namespace Skein.Workloads.Fetching;

/// <summary>
/// An exclusive, cross-process lock on a directory. It is a file lock, so it is released however its holder exits. Not thread-safe.
/// </summary>
internal sealed class Turn : IDisposable
{
    internal const string FileName = ".lock";

    private static readonly TimeSpan Notice = TimeSpan.FromSeconds(1);

    private readonly FileStream file;

    private Turn(FileStream file) => this.file = file;

    /// <summary>
    /// Acquires the directory lock. If another process holds it, waits as long as the directory's size keeps changing (as during a
    /// download), and times out after <paramref name="limit"/> without a change.
    /// </summary>
    /// <param name="folder">The directory to lock; it must exist.</param>
    /// <param name="limit">For how long the other process may do nothing.</param>
    /// <param name="progress">Hears of a wait that takes longer than a second.</param>
    /// <param name="cancellationToken">Ends the wait.</param>
    /// <exception cref="IOException">The folder cannot be written to.</exception>
    /// <exception cref="TimeoutException">The other process did nothing for <paramref name="limit"/>.</exception>
    public static Task<Turn> TakeAsync(
        string folder, TimeSpan limit, IProgress<FetchProgress>? progress, CancellationToken cancellationToken) =>
        TakeAsync(folder, limit, progress, TimeProvider.System, cancellationToken);

    internal static async Task<Turn> TakeAsync(
        string folder, TimeSpan limit, IProgress<FetchProgress>? progress, TimeProvider clock, CancellationToken cancellationToken)
    {
        string path = Path.Combine(folder, FileName);
        long began = clock.GetTimestamp();
        FileStream? file = await FileLock.WaitAsync(path, limit, Watch, FileOptions.None, clock, cancellationToken).ConfigureAwait(false);
        return new Turn(file ?? throw new TimeoutException(
            $"another process holds the download lock {path} and has made no progress for {limit.TotalSeconds:0} s: stop it "
            + $"(find it with fuser {path}), then try again"));

        long Watch()
        {
            if (clock.GetElapsedTime(began) > Notice)
            {
                progress?.Report(new($"waiting for another process that is downloading the same files into {folder}"));
                progress = null;
            }

            return SizeOf(folder);
        }
    }

    /// <summary>Releases the lock.</summary>
    public void Dispose() => file.Dispose();

    private static long SizeOf(string folder)
    {
        try
        {
            return new DirectoryInfo(folder).EnumerateFiles("*", SearchOption.AllDirectories).Sum(static entry => entry.Length);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // A file went away between its being listed and its being looked at: the other process is at work.
            return -1;
        }
    }
}
