using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Workloads.Blending;

/// <summary>
/// Divides independent fits among the ranks and their cores. Each fit has one thread, so its result does not depend on their number.
/// </summary>
internal static class SharedWork
{
    // Far below any timeout of a collective.
    private static readonly TimeSpan BetweenHeartbeats = TimeSpan.FromSeconds(0.05);

    /// <summary>Runs each fit on one rank, and returns all results on every rank; null if any rank is stopping. Collective.</summary>
    /// <param name="group">The ranks.</param>
    /// <param name="count">The number of fits.</param>
    /// <param name="budget">The time for all of them.</param>
    /// <param name="fit">Takes a fit's index, its share of the time, and a token that ends it early. Called on several threads.</param>
    /// <param name="stopping">Ends the fits of all ranks.</param>
    public static byte[][]? Run(
        ProcessGroup group, int count, TimeBudget budget, Func<int, TimeBudget, CancellationToken, byte[]> fit, CancellationToken stopping)
    {
        int[] own = [.. Enumerable.Range(0, count).Where(index => index % group.WorldSize == group.Rank)];
        int cores = get_num_threads(), threads = Math.Min(own.Length, cores);
        var results = new byte[count][];
        using var stop = new CancellationTokenSource();
        Task work = Task.WhenAll(Enumerable.Range(0, threads).Select(thread =>
            Task.Factory.StartNew(() => Work(thread), CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default)));
        try
        {
            // A fit may take longer than a collective waits, so the ranks keep telling each other whether they are done.
            Span<int> flags = [1, 0];
            while (flags is [1, 0])
            {
                bool isDone = Task.WaitAny([work], BetweenHeartbeats) == 0;
                if (isDone) work.Block();
                (flags[0], flags[1]) = (isDone ? 0 : 1, stopping.IsCancellationRequested ? 1 : 0);
                group.AllReduce(flags, ReduceOperation.Max);
            }

            if (flags[0] > 0) return null;
        }
        finally
        {
            stop.Cancel();
            Task.WhenAny(work).Block();
            set_num_threads(cores);
        }

        Span<int> length = [0];
        for (int index = 0; index < count; index++)
        {
            length[0] = results[index]?.Length ?? 0;
            group.Broadcast(length, index % group.WorldSize);
            group.Broadcast((results[index] ??= new byte[length[0]]).AsSpan(), index % group.WorldSize);
        }

        return results;

        void Work(int thread)
        {
            set_num_threads(1);
            for (int at = thread; at < own.Length && !stop.IsCancellationRequested; at += threads)
            {
                int remaining = (own.Length - at + threads - 1) / threads;
                results[own[at]] = fit(own[at], budget.Take(1.0 / remaining), stop.Token);
            }
        }
    }
}
