using Skein.Data.Tables;

namespace Skein.Data.Storage;

/// <summary>Downloads small remote files into the cache side by side. Each download holds one piece in memory.</summary>
internal static class SmallDownloads
{
    public const int AtOnce = 8;

    /// <summary>Returns the files in order while the next ones are downloaded. The store's timeouts limit every wait.</summary>
    /// <exception cref="IOException">A download failed; thrown at its place in the sequence.</exception>
    public static IEnumerable<DataFile> DownloadAhead(this IReadOnlyList<DataFile> files)
    {
        Queue<Task<bool>> running = [];
        bool isWorthwhile = files.Count > 1;
        int next = 0;
        try
        {
            foreach (DataFile file in files)
            {
                while (isWorthwhile && next < files.Count && running.Count < AtOnce) running.Enqueue(Start(files[next++]));
                // Without room in the cache, the reader has to download each file again.
                if (running.TryDequeue(out Task<bool>? download)) isWorthwhile &= download.GetAwaiter().GetResult();
                yield return file;
            }
        }
        finally
        {
            // The errors of files that nobody reads do not matter.
            Task.WaitAny(Task.WhenAll(running));
        }
    }

    private static Task<bool> Start(DataFile file)
    {
        Func<bool>[] downloads = [.. new[] { file.TryCache, file.Lake?.Deleted?.File?.TryCache }.OfType<Func<bool>>()];
        if (downloads is []) return Task.FromResult(true);
        // A store blocks its thread, and needs the thread pool for its requests.
        return Task.Factory.StartNew(
            () => downloads.All(static download => download()), CancellationToken.None, TaskCreationOptions.LongRunning,
            TaskScheduler.Default);
    }
}
