using System.Collections.Concurrent;
using System.Runtime.ExceptionServices;

namespace Skein.Jobs.Records.Mapping;

/// <summary>
/// Maps parts on a rank's threads. The ranks ask for parts in their heartbeats, so a slow function causes no timeout, a slow rank gets
/// fewer parts, and a failure, a loss or a cancellation on one rank stops them all.
/// </summary>
internal sealed class MapWorkers(
    ProcessGroup? group, ReadingGroup ranks, MapInput input, Func<MapCursor, MapPart, CancellationToken, PartReceipt> mapPart)
{
    private const int BeatsPerReport = 5;

    private static readonly TimeSpan Heartbeat = TimeSpan.FromMilliseconds(50);

    private readonly ConcurrentQueue<PartReceipt> finished = [];

    // Every rank has a copy, and takes from it for all ranks.
    private readonly PartQueue unassigned = new(ranks.Size);
    private int unassignedCount;
    private int assignedHere;
    private Exception? failure;

    /// <summary>Returns the receipts of all ranks. Some are missing if the ranks have stopped to admit new ones. Collective.</summary>
    /// <param name="parts">The parts of all ranks.</param>
    /// <param name="threads">This rank's number of threads.</param>
    /// <param name="report">Receives the number of those parts that are finished, whenever it changes.</param>
    /// <param name="cancellationToken">Stops all ranks.</param>
    public PartReceipt[] Run(MapPart[] parts, int threads, Action<long> report, CancellationToken cancellationToken)
    {
        using var stop = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        unassigned.Add(Enumerable.Range(0, parts.Length));
        unassignedCount = parts.Length;
        threads = Math.Min(threads, parts.Length);
        var queue = new PartQueue(threads);
        Task[] workers = [.. Enumerable.Range(0, threads).Select(thread => Task.Factory.StartNew(
            () => Work(parts, queue, thread, stop), CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default))];
        try
        {
            Watch(workers, queue, stop, report);
        }
        finally
        {
            // The function is never called after the map has returned.
            stop.Cancel();
            queue.Close(dropsParts: true);
            Task.WaitAll(workers, CancellationToken.None);
        }

        ShareFailure(cancellationToken);
        return [.. ranks.AllGather(finished.ToArray()).SelectMany(static receipts => receipts)];
    }

    private void Work(MapPart[] parts, PartQueue queue, int thread, CancellationTokenSource stop)
    {
        try
        {
            using var cursor = new MapCursor(input);
            while (queue.Take(thread) is { } part && !stop.IsCancellationRequested)
            {
                finished.Enqueue(mapPart(cursor, parts[part], stop.Token));
            }
        }
        catch (Exception error)
        {
            bool wasStopped = error is OperationCanceledException && stop.IsCancellationRequested;
            if (!wasStopped) Interlocked.CompareExchange(ref failure, error, null);
            stop.Cancel();
        }
    }

    private void Watch(Task[] workers, PartQueue queue, CancellationTokenSource stop, Action<long> report)
    {
        long reported = -1;
        int doneBefore = 0;
        bool isBusy = true;
        for (long beat = 0; isBusy; beat++)
        {
            bool isIdle = beat > 0 && Task.WaitAll(workers, Heartbeat);
            int done = finished.Count;
            int wanted = CountWanted(workers.Length, done, done - doneBefore);
            doneBefore = done;
            Pulse[] all = ranks.Concat(new Pulse(done, wanted, isIdle, stop.IsCancellationRequested, group?.HasNewcomers == true));
            if (all.Any(static rank => rank.IsStopping)) stop.Cancel();
            Assign(all, queue);

            isBusy = !all.All(static rank => rank.IsIdle);
            long total = all.Sum(static rank => rank.Finished);
            if (total == reported || (isBusy && beat % BeatsPerReport != 0)) continue;
            report(total);
            reported = total;
        }
    }

    // A reserve keeps the threads busy between heartbeats. It shrinks towards the end, where another rank might be idle.
    private int CountWanted(int threads, int done, int doneLately)
    {
        if (ranks.Size == 1) return unassignedCount;
        int reserve = Math.Min(threads + doneLately, unassignedCount / (4 * ranks.Size));
        return Math.Max(0, threads + reserve - (assignedHere - done));
    }

    private void Assign(Pulse[] all, PartQueue queue)
    {
        bool isEnding = all.Any(static rank => rank.IsStopping || rank.HasNewcomers);
        if (isEnding) unassignedCount = 0;
        List<int> local = [];
        foreach ((int rank, Pulse pulse) in all.Index())
        {
            int count = Math.Min(pulse.Wanted, unassignedCount);
            int[] parts = [.. Enumerable.Range(0, count).Select(_ => unassigned.Take(rank)!.Value)];
            unassignedCount -= count;
            if (rank == ranks.Rank) local.AddRange(parts);
        }

        assignedHere += local.Count;
        queue.Add(local);
        if (unassignedCount == 0) queue.Close(dropsParts: isEnding);
    }

    private void ShareFailure(CancellationToken cancellationToken)
    {
        bool isBadData = failure is not null && Usage.IsBadData(failure);
        Outcome[] all = ranks.AllGather(new Outcome(ranks.Rank, failure?.Message, isBadData, cancellationToken.IsCancellationRequested));
        if (failure is not null) ExceptionDispatchInfo.Throw(failure);
        if (Array.Find(all, static rank => rank.Error is not null) is { } failed)
        {
            string message = $"on rank {failed.Rank}, {failed.Error}";
            throw failed.IsBadData ? new InvalidDataException(message) : new JobFailedException(message);
        }

        if (!all.Any(static rank => rank.IsCancelled)) return;
        throw new OperationCanceledException("the map was stopped: run it again to resume", cancellationToken);
    }

    private readonly record struct Pulse(int Finished, int Wanted, bool IsIdle, bool IsStopping, bool HasNewcomers);

    private sealed record Outcome(int Rank, string? Error, bool IsBadData, bool IsCancelled);
}
