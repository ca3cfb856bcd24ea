using System.Text;
using Skein.Collectives.Primitives;
using Skein.Core.Notices;
using Skein.ParameterServer;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Staleness;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// A worker's membership in a parameter-server job: its rank, its small collectives, and whether it leaves cleanly or as a failure. The
/// workers have no process group, so the collectives go through the job's coordinator. Not thread-safe.
/// </summary>
/// <remarks>
/// The coordinator offers two primitives, both by key: a sum over the workers, and a value that one worker stores (<c>KeepAsync</c>) and
/// the others wait for (<c>FetchAsync</c>). All-reduces and barriers use the first; broadcasts and comparisons use the second.
/// <para>In an elastic job, workers may join and leave. <see cref="Id"/> then stays fixed, while <see cref="Rank"/> is renumbered. A worker
/// is <em>dispensable</em> if the job can continue without it.</para>
/// </remarks>
internal sealed class JobMember(CoordinatorClient coordinator, JobSettings settings) : IOtherRanks, IAsyncDisposable
{
    private const ControlRequests SaveAndStop = ControlRequests.Save | ControlRequests.Cancel;

    private readonly CancellationTokenSource leaving = new();
    private Task<bool>? preemption;

    // Each collective has a key at the coordinator. These counters give the same call the same key on all workers.
    private long sums;
    private long comparisons;
    private long broadcasts;
    private long ruleUpdates;
    private volatile bool isAbandoned;
    private bool disposed;

    public int Id => coordinator.Id;

    public IReadOnlyList<ProcessGroup> Groups => [];

    /// <summary>
    /// The worker's id. In an elastic job, its index among the workers of the latest all-reduce, once there has been one.
    /// </summary>
    public int Rank { get; private set; } = coordinator.Id;

    public int WorldSize { get; private set; } = Math.Max(settings.Workers, coordinator.Id + 1);

    /// <summary>
    /// Whether this worker has failed or was cancelled. Disposal then does not leave cleanly, so the worker counts as lost.
    /// </summary>
    public bool Failed { get; set; }

    /// <summary>Whether the job can continue without this worker, because the job is elastic and its worker 0 is alive.</summary>
    public bool IsDispensable => settings.Elastic && Id != 0 && coordinator.View.Workers.Contains(0);

    /// <summary>
    /// Whether this worker saves a checkpoint after a failure. A worker that has given up waiting cannot rely on worker 0.
    /// </summary>
    public bool SavesLast => isAbandoned || !IsDispensable;

    /// <summary>Whether a queue brings all workers to the same step for <see cref="AllReduceRequests"/>.</summary>
    public bool SynchronizesRequests { get; set; }

    /// <summary>
    /// Whether some worker has been told to stop, as by SIGTERM, and has asked all workers to save and stop. Asynchronous workers without a
    /// common step poll this. The first call starts to listen for the request.
    /// </summary>
    public bool IsPreempted =>
        !settings.Elastic && (preemption ??= WaitForPreemptionAsync()) is { IsCompletedSuccessfully: true, Result: true };

    /// <summary>Sums values over all workers, or in an elastic job over the current ones.</summary>
    /// <exception cref="ParameterServerException">A worker has left a job that is not elastic, or the job failed.</exception>
    public SumResult AllReduce(double[] local)
    {
        SumResult result = FailOnError(() => coordinator.SumAsync($"sum-{sums++}", local).Block());
        if (settings.Elastic) UpdateRank(result.Workers);
        else if (result.Workers.Count < WorldSize) throw CreateMissingWorkersError(result.Workers);
        return result;
    }

    /// <summary>Skips the keys of the all-reduces that happened before this worker joined.</summary>
    public void SkipSums(long missed) => sums += missed;

    /// <summary>Compares this worker's settings with those of worker 0. A difference fails the job, unless the job is elastic.</summary>
    /// <param name="facts">The settings to compare; see <see cref="IOtherRanks.FindDifference"/>.</param>
    /// <returns>A description of the difference; null if there is none, and always on worker 0.</returns>
    public string? FindDifference(string[] facts)
    {
        string name = $"agreement-{comparisons++}";
        string first = BroadcastText(name, string.Join('\n', facts));
        string? difference = Id == 0 ? null : Replicas.Difference([(0, first.Split('\n')), (Id, facts)]);
        if (difference is not null) Reject(difference);
        return difference;
    }

    /// <summary>Marks this worker as failed because it differs from worker 0. That fails the job, unless the job is elastic.</summary>
    public void Reject(string difference)
    {
        Failed = true;
        if (!settings.Elastic) Fail(difference);
    }

    /// <summary>Returns the text that worker 0 passes under the same name, and waits for it if necessary.</summary>
    public string BroadcastText(string name, string local) => FailOnError(() =>
    {
        if (Id != 0) return Encoding.UTF8.GetString(coordinator.FetchAsync(name).Block().Span);
        coordinator.KeepAsync(name, Encoding.UTF8.GetBytes(local)).Block();
        return local;
    });

    /// <summary>Returns worker 0's value, and waits for it if necessary.</summary>
    public long BroadcastFromFirst(long local) => Broadcast($"of-first-{broadcasts++}", local);

    /// <summary>
    /// Waits until worker 0 has sent each parameter's <em>rule</em>, its learning-rate factor and weight decay, to the servers. This
    /// broadcast has a separate counter, because a worker that joined late may take no step in a fit, and so skip it.
    /// </summary>
    public void AwaitRules() => Broadcast($"rules-{ruleUpdates++}", 0);

    /// <summary>Combines all workers' requests to save, cancel or finish.</summary>
    public ControlRequests AllReduceRequests(ControlRequests local)
    {
        if (!SynchronizesRequests && !Consistency.Parse(settings.Consistency).Synchronous)
        {
            // Workers that do not wait for each other share only one request: to save and stop after a preemption.
            if (local == SaveAndStop) coordinator.KeepAsync(CoordinatorClient.Preemption, default).Block();
            return IsPreempted ? SaveAndStop : local;
        }

        // A worker that an elastic job can do without leaves alone when it is cancelled, and does not cancel the others.
        bool mayLeaveAlone = IsDispensable && local.HasFlag(ControlRequests.Cancel);
        if (mayLeaveAlone) local &= ~ControlRequests.Cancel;
        // The sum of each flag serves as its logical OR.
        IReadOnlyList<double> totals = AllReduce(
            [(int)(local & ControlRequests.Cancel), (int)(local & ControlRequests.Save), (int)(local & ControlRequests.Finish)]).Sums;
        (bool cancels, bool saves, bool finishes) = (totals[0] > 0, totals[1] > 0, totals[2] > 0);
        if (mayLeaveAlone && !cancels) coordinator.LeaveAsync().Block();
        // A cancelled run counts as failed, but a run that a callback finishes early does not.
        if (cancels) Failed = true;
        else if (finishes) Failed = false;
        return (cancels ? ControlRequests.Cancel : ControlRequests.None)
            | (saves ? ControlRequests.Save : ControlRequests.None)
            | (finishes ? ControlRequests.Finish : ControlRequests.None);
    }

    public void ReportProgress() => coordinator.ReportProgress();

    /// <summary>Aborts this worker's waits, because the workers have not all stopped in time.</summary>
    public void Abandon(string reason)
    {
        if (disposed) return;
        isAbandoned = true;
        // A dispensable worker does not fail the job: the signal may have reached only this worker, and worker 0 may merely be slow.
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

    /// <summary>Fails the job, and sends the reason to all its processes.</summary>
    public void Fail(string message) => coordinator.FailAsync(message).Block();

    /// <summary>Runs a call, and marks this worker as failed if the call throws, even if the program then catches the exception.</summary>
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
            // The coordinator ends every wait after the job's timeout, so this retries. A training step reports any other error.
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
