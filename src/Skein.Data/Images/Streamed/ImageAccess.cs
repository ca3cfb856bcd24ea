using System.Runtime.CompilerServices;
using System.Runtime.ExceptionServices;
using Skein.Data.Migrations;
using Skein.Data.Tables;

namespace Skein.Data.Images.Streamed;

/// <summary>
/// How a rank reaches its images. Remote ones go through the cache if they fit into it. Otherwise the cache would evict each piece before
/// its next use, so the rank downloads just the ranges that it needs, with many requests at a time, and uses its part of the cache's
/// capacity for a spool. Thread-safe.
/// </summary>
/// <param name="bypassesCache">Whether remote images are downloaded by range.</param>
/// <param name="heldBytes">The most bytes of such images to keep in memory from indexing, still encoded.</param>
/// <param name="spooledBytes">The most bytes of such images to keep on disk.</param>
internal sealed class ImageAccess(bool bypassesCache, long heldBytes, long spooledBytes)
{
    private const int Requests = 32;

    // The cache has other users, and ranks of one host may have larger shares than this one.
    private const double CacheShare = 0.8;

    private long spareBytes = heldBytes;

    public bool BypassesCache => bypassesCache;

    /// <summary>False to follow <see cref="ReleasedImageNames"/> and <see cref="ReleasedScanSkipping"/>.</summary>
    public bool ReadsScans { get; private init; }

    /// <summary>True to follow <see cref="ReleasedCodecSkipping"/>.</summary>
    public bool RefusesNewCodecs { get; private init; }

    public ImageSpool Spool { get; } = new(spooledBytes);

    /// <summary>The bytes that this rank's compressed shards have unpacked to.</summary>
    public StrongBox<long> Unpacked { get; } = new();

    /// <summary>Chooses the access to some parts, given the number of ranks that put as much into the same cache.</summary>
    public static ImageAccess Choose(IEnumerable<ImagePart> parts, int sharers, ImageTask task)
    {
        IEnumerable<RemoteObject> objects = parts.SelectMany(static part => part.Objects);
        long bytes = objects.Sum(static remote => remote.Source.Length);
        long room = bytes == 0 ? 0 : (long)(CacheShare * objects.First().Cache.MeasureCapacity() / sharers);
        bool exceedsCache = bytes > room;
        return new(exceedsCache, task.EncodedBytes, spooledBytes: exceedsCache ? room : 0)
        {
            ReadsScans = task.Rules.ListsScansAmongImages,
            RefusesNewCodecs = ReleasedCodecSkipping.Applies(task),
        };
    }

    public Stream Open(DataFile file) => bypassesCache && file.Remote is { } remote ? new RangeStream(remote) : file.Open();

    /// <summary>Returns whether there is room to keep so many bytes, and takes it. Once there was none, there never is.</summary>
    public bool TryHold(long bytes) => Interlocked.Add(ref spareBytes, -bytes) >= 0;

    /// <summary>Runs work that reads images for each index, and throws a failure as it is. The store's timeouts limit the wait.</summary>
    public void ForEach(int count, Action<int> work)
    {
        if (!bypassesCache)
        {
            ImageShares.InParallel(count, work);
            return;
        }

        Task all = StartRequests(count, work);
        Task.WaitAny(all);
        if (all.Exception is { } errors) ExceptionDispatchInfo.Throw(errors.InnerExceptions[0]);
    }

    /// <summary>Starts work for each index in order, on threads of its own: a store blocks its thread, and needs the thread pool.</summary>
    public static Task StartRequests(int count, Action<int> work)
    {
        int taken = -1;
        return Task.WhenAll(Enumerable.Range(0, Math.Min(count, Requests)).Select(
            _ => Task.Factory.StartNew(Work, CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default)));

        void Work()
        {
            try
            {
                for (int at = Interlocked.Increment(ref taken); at < count; at = Interlocked.Increment(ref taken)) work(at);
            }
            catch
            {
                Volatile.Write(ref taken, count);
                throw;
            }
        }
    }
}
