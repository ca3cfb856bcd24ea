using Skein.Collectives.Primitives;
using Skein.Jobs.Status;

namespace Skein.Jobs.Workers;

/// <summary>
/// Keeps a run's status at <c>running</c> while its folds train, on rank 0. It starts late, because the first seconds of a fold may still
/// refuse the job, which must then have changed no file.
/// </summary>
internal sealed class FoldStatus : IDisposable
{
    private static readonly TimeSpan Delay = TimeSpan.FromSeconds(10);

    private readonly CancellationTokenSource ended = new();
    private readonly Worker worker;
    private readonly StatusFile file;
    private readonly Task<StatusHeartbeat?> heartbeat;

    public FoldStatus(Worker worker, string run)
    {
        this.worker = worker;
        file = new(WorkerOutcome.Locate(worker.Options, worker.Place, run));
        heartbeat = StartAsync();
    }

    /// <summary>Lets this job's end replace the previous run's status, because the job was not refused.</summary>
    public void TakeOver() => worker.Options.Context.Status.Enter(file, worker.Place, WorkerRole.Owner);

    public void Dispose()
    {
        ended.Cancel();
        heartbeat.Block()?.Dispose();
        ended.Dispose();
    }

    private async Task<StatusHeartbeat?> StartAsync()
    {
        await Task.Delay(Delay, ended.Token).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        if (ended.IsCancellationRequested) return null;
        TakeOver();
        return new(file, static () => 0);
    }
}
