using System.Text;
using Skein.Collectives;
using Skein.ParameterServer;
using Skein.ParameterServer.Control;

namespace Skein.Training;

/// <summary>A worker among the others of its job: its place, what it adds up with them, and how it leaves. Not thread-safe.</summary>
internal sealed class JobMember(CoordinatorClient coordinator, JobSettings settings) : IOtherRanks, IAsyncDisposable
{
    private const ControlRequests SaveAndStop = ControlRequests.Save | ControlRequests.Cancel;

    private readonly CancellationTokenSource leaving = new();
    private Task<bool>? preemption;
    private long sums;
    private long comparisons;
    private long broadcasts;
    private long ruleUpdates;
    private volatile bool isAbandoned;
    private bool disposed;

    public int Id => coordinator.Id;

    public IReadOnlyList<ProcessGroup> Groups => [];

    /// <summary>In an elastic job, the place among those that took part in the last sum; before, and in others, the id.</summary>
    public int Rank { get; private set; } = coordinator.Id;

    public int WorldSize { get; private set; } = Math.Max(settings.Workers, coordinator.Id + 1);

    /// <summary>True if this worker has not done what it is there for: then it does not leave, but counts as lost.</summary>
    public bool Failed { get; set; }

    /// <summary>Whether the job can do without this worker, because it is elastic and its worker 0 lives.</summary>
    public bool IsDispensable => settings.Elastic && Id != 0 && coordinator.View.Workers.Contains(0);

    /// <summary>Whether this worker saves after a failure. One that has waited in vain for the others cannot rely on worker 0.</summary>
    public bool SavesLast => isAbandoned || !IsDispensable;

    /// <summary>Whether a queue brings all workers to the same step for <see cref="AllReduceRequests"/>.</summary>
    public bool SynchronizesRequests { get; set; }

    /// <summary>
    /// True if a worker that the job cannot do without has asked all to save and end; for workers that do not meet in their steps.
    /// </summary>
    public bool IsPreempted => !settings.Elastic && (preemption ??= WaitForPreemptionAsync()) is { IsCompletedSuccessfully: true, Result: true };

    /// <summary>Adds values up over all workers: in an elastic job those that there are.</summary>
    /// <exception cref="ParameterServerException">A worker has left a job that is not elastic, or the job failed.</exception>
    public SumResult AllReduce(double[] local)
    {
        SumResult result = FailOnError(() => coordinator.SumAsync($"sum-{sums++}", local).Block());
        if (settings.Elastic) UpdateRank(result.Workers);
        else if (result.Workers.Count < WorldSize) throw CreateMissingWorkersError(result.Workers);
        return result;
    }

    /// <summary>Counts the sums that the others have made before this worker joined.</summary>
    public void SkipSums(long missed) => sums += missed;

    /// <summary>
    /// Compares what all workers have to have in common, as worker 0 says it. A job that is not elastic ends if it differs.
    /// </summary>
    /// <param name="facts">As <see cref="IOtherRanks.FindDifference"/> has them.</param>
    /// <returns>What differs here; null on worker 0.</returns>
    public string? FindDifference(string[] facts)
    {
        string name = $"agreement-{comparisons++}";
        string? difference = FailOnError(() =>
        {
            if (Id != 0) return Replicas.Difference([(0, FetchFacts(name)), (Id, facts)]);
            coordinator.KeepAsync(name, Encoding.UTF8.GetBytes(string.Join('\n', facts))).Block();
            return null;
        });
        if (difference is null) return null;
        Failed = true;
        if (!settings.Elastic) Fail(difference);
        return difference;
    }

    /// <summary>Returns what worker 0 says, and waits for it.</summary>
    public long BroadcastFromFirst(long local) => Broadcast($"of-first-{broadcasts++}", local);

    /// <summary>Waits until worker 0 has set the servers' rules. Counted apart, since an extra worker may take no step in a fit.</summary>
    public void AwaitRules() => Broadcast($"rules-{ruleUpdates++}", 0);

    public ControlRequests AllReduceRequests(ControlRequests local)
    {
        if (!SynchronizesRequests && !Consistency.Parse(settings.Consistency).Synchronous)
        {
            // Workers that do not wait for one another share no other request than this.
            if (local == SaveAndStop) coordinator.KeepAsync(CoordinatorClient.Preemption, default).Block();
            return IsPreempted ? SaveAndStop : local;
        }

        bool mayLeaveAlone = IsDispensable && local.HasFlag(ControlRequests.Cancel);
        if (mayLeaveAlone) local &= ~ControlRequests.Cancel;
        var counts = AllReduce(
            [(int)(local & ControlRequests.Cancel), (int)(local & ControlRequests.Save), (int)(local & ControlRequests.Finish)]).Sums;
        if (mayLeaveAlone && counts[0] == 0) coordinator.LeaveAsync().Block();
        // A cancelled fit has not ended well, but one that a callback stops has.
        if (counts[0] > 0) Failed = true;
        else if (counts[2] > 0) Failed = false;
        return (counts[0] > 0 ? ControlRequests.Cancel : ControlRequests.None)
            | (counts[1] > 0 ? ControlRequests.Save : ControlRequests.None)
            | (counts[2] > 0 ? ControlRequests.Finish : ControlRequests.None);
    }

    public void ReportProgress() => coordinator.ReportProgress();

    public void Abandon(string reason)
    {
        if (disposed) return;
        isAbandoned = true;
        // The signal may have reached only this worker, and worker 0 may merely be slow.
        if (!IsDispensable) _ = coordinator.FailAsync(reason);
        coordinator.Abandon(reason);
    }

    public void ExplainLeaving(Exception? error) => coordinator.ExplainLeavingAsync(error).Block();

    /// <summary>Waits until all workers that have not left have ended the fit. No worker can join afterwards.</summary>
    public void EndFit()
    {
        coordinator.KeepsJobOpen = false;
        SumResult all = coordinator.SumAsync($"meeting-{sums++}", new double[] { 1 }).Block();
        UpdateRank(all.Workers);
        SynchronizesRequests = false;
    }

    /// <summary>Ends the job, telling all why.</summary>
    public void Fail(string message) => coordinator.FailAsync(message).Block();

    /// <summary>Makes a call. Whatever the program makes of its error: a worker of which one failed has not finished well.</summary>
    public T FailOnError<T>(Func<T> call)
    {
        try
        {
            return call();
        }
        catch
        {
            Failed = true;
            throw;
        }
    }

    /// <inheritdoc cref="FailOnError{T}"/>
    public void FailOnError(Action call) => FailOnError(() =>
    {
        call();
        return true;
    });

    /// <summary>Leaves the job, unless the worker has failed. Waits for at most 5 s until the coordinator knows.</summary>
    public async ValueTask DisposeAsync()
    {
        if (disposed) return;
        disposed = true;
        await leaving.CancelAsync().ConfigureAwait(false);
        if (!Failed) await coordinator.LeaveAsync().ConfigureAwait(false);
        await coordinator.DisposeAsync().ConfigureAwait(false);
    }

    private async Task<bool> WaitForPreemptionAsync()
    {
        while (!leaving.IsCancellationRequested && !coordinator.JobEnded.IsCancellationRequested)
        {
            Task fetch = coordinator.FetchAsync(CoordinatorClient.Preemption, leaving.Token);
            await fetch.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
            if (fetch.IsCompletedSuccessfully) return true;
            // The coordinator ends every wait after the job's timeout. Whatever else is wrong with it, a step tells.
            await Task.Delay(TimeSpan.FromSeconds(1), leaving.Token).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        }

        return false;
    }

    private long Broadcast(string name, long local) => FailOnError(() =>
    {
        if (Id != 0) return BitConverter.ToInt64(coordinator.FetchAsync(name).Block().Span);
        coordinator.KeepAsync(name, BitConverter.GetBytes(local)).Block();
        return local;
    });

    private string[] FetchFacts(string name) =>
        Encoding.UTF8.GetString(coordinator.FetchAsync(name).Block().Span).Split('\n');

    private void UpdateRank(IReadOnlyList<int> workers)
    {
        WorldSize = workers.Count;
        Rank = workers.Index().First(worker => worker.Item == coordinator.Id).Index;
    }

    private ParameterServerException CreateMissingWorkersError(IReadOnlyList<int> present)
    {
        Failed = true;
        int[] absent = [.. Enumerable.Range(0, WorldSize).Except(present)];
        string missing = $"{Plural.Inflect(absent.Length, "worker")} {RankList.Format(absent)}";
        return new ParameterServerException(
            $"{missing} had already left the job when worker {coordinator.Id} started a sum over all workers: every worker must "
            + "make the same calls");
    }
}
