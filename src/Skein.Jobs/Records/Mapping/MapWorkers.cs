using System.Collections.Concurrent;
using System.Runtime.ExceptionServices;
using Skein.Collectives;
using Skein.Data;

namespace Skein.Jobs;

/// <summary>
/// Maps a rank's parts on threads. Meanwhile the ranks exchange heartbeats, so a slow function causes no timeout, and a failure, a loss
/// or a cancellation on one rank stops them all.
/// </summary>
internal sealed class MapWorkers(ProcessGroup? group, ReadingGroup ranks, Func<int, CancellationToken, PartReceipt> mapPart)
{
    private static readonly TimeSpan Heartbeat = TimeSpan.FromMilliseconds(250);

    private readonly ConcurrentQueue<PartReceipt> finished = [];
    private Exception? failure;

    /// <summary>Returns the receipts of all ranks. Some are missing if the ranks have stopped to admit new ones. Collective.</summary>
    /// <param name="parts">The parts of all ranks.</param>
    /// <param name="threads">This rank's number of threads.</param>
    /// <param name="report">Receives the number of those parts that are finished, whenever it changes.</param>
    /// <param name="cancellationToken">Stops all ranks.</param>
    public PartReceipt[] Run(int[] parts, int threads, Action<long> report, CancellationToken cancellationToken)
    {
        using var stop = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        var queue = new ConcurrentQueue<int>(ranks.ShareOf(parts));
        Task[] workers = [.. Enumerable.Range(0, Math.Min(threads, queue.Count)).Select(_ => Task.Factory.StartNew(
            () => Work(queue, stop), CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default))];
        try
        {
            Watch(workers, queue, stop, report);
        }
        finally
        {
            // The function is never called after the map has returned.
            stop.Cancel();
            Task.WaitAll(workers, CancellationToken.None);
        }

        ShareFailure(cancellationToken);
        return [.. ranks.AllGather(finished.ToArray()).SelectMany(static receipts => receipts)];
    }

    private void Work(ConcurrentQueue<int> queue, CancellationTokenSource stop)
    {
        try
        {
            while (!stop.IsCancellationRequested && queue.TryDequeue(out int part)) finished.Enqueue(mapPart(part, stop.Token));
        }
        catch (Exception error)
        {
            bool wasStopped = error is OperationCanceledException && stop.IsCancellationRequested;
            if (!wasStopped) Interlocked.CompareExchange(ref failure, error, null);
            stop.Cancel();
        }
    }

    private void Watch(Task[] workers, ConcurrentQueue<int> queue, CancellationTokenSource stop, Action<long> report)
    {
        long reported = -1;
        bool isBusy = true;
        while (isBusy)
        {
            bool isIdle = Task.WaitAll(workers, Heartbeat);
            Pulse[] all = ranks.Concat(new Pulse(finished.Count, isIdle, stop.IsCancellationRequested, group?.HasNewcomers == true));
            if (all.Any(static rank => rank.IsStopping)) stop.Cancel();
            if (all.Any(static rank => rank.HasNewcomers)) queue.Clear();
            long total = all.Sum(static rank => rank.Finished);
            if (total != reported) report(total);
            reported = total;
            isBusy = !all.All(static rank => rank.IsIdle);
        }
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

    private readonly record struct Pulse(int Finished, bool IsIdle, bool IsStopping, bool HasNewcomers);

    private sealed record Outcome(int Rank, string? Error, bool IsBadData, bool IsCancelled);
}
