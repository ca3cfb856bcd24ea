using Skein.Collectives.Primitives;

namespace Skein.Training.Checks;

/// <summary>Runs the ranks of a job as threads of this process, on the code paths of ranks on several hosts.</summary>
internal static class InProcessRanks
{
    /// <summary>Runs <paramref name="body"/> on every rank, and returns the ranks' completed tasks, which may have failed.</summary>
    /// <exception cref="TimeoutException">The ranks did not end in time. They fail at their next collective.</exception>
    public static async Task<Task<T>[]> RunAsync<T>(
        int ranks, TimeSpan timeout, Func<ProcessGroup, T> body, CancellationToken cancellationToken)
    {
        cancellationToken.ThrowIfCancellationRequested();
        // The collectives' own timeout must not come first, or a slow training would look like a refusal.
        var options = new ProcessGroupOptions { Timeout = 2 * timeout, DiscardsFlightRecorder = true, StandsForCluster = true };
        ProcessGroup[] groups = await ProcessGroup.CreateInProcessAsync(ranks, options).ConfigureAwait(false);
        Task<T>[] runs = [.. groups.Select(group => TrainingThread.Run($"skein-check-{group.Rank}", () => RunRank(group, body)))];
        await WaitAsync(groups, runs, timeout, cancellationToken).ConfigureAwait(false);
        return runs;
    }

    /// <summary>Returns the error that ended the job, rather than the other ranks' reports of it; null if no rank failed.</summary>
    public static Exception? FindCause(IEnumerable<Task> runs) => runs
        .Select(static run => run.IsCanceled ? new TaskCanceledException(run) : run.Exception?.InnerException)
        .OfType<Exception>()
        .MinBy(static error => error switch
        {
            JobAbortedException or PeerLostException => 2,
            SkeinException => 1,
            _ => 0,
        });

    private static T RunRank<T>(ProcessGroup group, Func<ProcessGroup, T> body)
    {
        try
        {
            return body(group);
        }
        catch (Exception error)
        {
            // The other ranks may be waiting for this one.
            group.Communicator.Fail(error);
            throw;
        }
        finally
        {
            group.DisposeAsync().AsTask().Block();
        }
    }

    private static async Task WaitAsync(ProcessGroup[] groups, Task[] runs, TimeSpan timeout, CancellationToken cancellationToken)
    {
        Task all = Task.WhenAll(runs);
        await all.WaitAsync(timeout, cancellationToken).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        if (all.IsCompleted) return;

        var late = new TimeoutException(
            $"the training on {groups.Length} rank(s) did not end within {timeout.TotalSeconds} s: train for fewer steps, or raise "
            + $"{nameof(StrategyCheckOptions)}.{nameof(StrategyCheckOptions.Timeout)}");
        foreach (ProcessGroup group in groups.Where(static group => !group.IsDisposed)) group.Communicator.Fail(late);
        cancellationToken.ThrowIfCancellationRequested();
        throw late;
    }
}
