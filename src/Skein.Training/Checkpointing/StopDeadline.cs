using Skein.Collectives;
using Skein.Core;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Keeps a rank that must save and stop from waiting for the others until it is killed. It fails the process group, after which the rank
/// saves alone, as it does beside a dead peer.
/// </summary>
/// <remarks>
/// The ranks have half of the grace period to agree on a last step. A joint save that has begun is faster than one rank's, so it is
/// abandoned only for a process that has not answered for a quarter of the period.
/// </remarks>
internal sealed class StopDeadline : IDisposable
{
    private const int Quarters = 4;

    private readonly CancellationTokenSource ended = new();
    private readonly CancellationTokenRegistration registration;
    private readonly FitControl control;
    private readonly Func<ProcessGroup?> findGroup;

    /// <param name="control">Has the grace period, and says whether a cancellation saves.</param>
    /// <param name="findGroup">Returns this rank's group if the rank could save without it, and otherwise null. Thread-safe.</param>
    /// <param name="cancellationToken">Starts the grace period.</param>
    public StopDeadline(FitControl control, Func<ProcessGroup?> findGroup, CancellationToken cancellationToken)
    {
        this.control = control;
        this.findGroup = findGroup;
        TimeSpan?[] periods = [(control.Parent ?? control).Grace, LauncherGrace.Read()];
        if (periods.Min() is not { } grace) return;
        registration = cancellationToken.Register(() =>
        {
            if (control.SavesOnStop(cancellationToken)) _ = WatchAsync(grace, ended.Token);
        });
    }

    public void Dispose()
    {
        registration.Dispose();
        ended.Cancel();
        ended.Dispose();
    }

    private async Task WatchAsync(TimeSpan grace, CancellationToken cancellationToken)
    {
        // The launcher of a failed job waits only for announced saves, and this rank may be in the middle of a long step.
        if (findGroup()?.Job.HasLostRank == true) WorkerEvents.Report(WorkerEventKind.Saving);
        for (int quarter = 1; quarter < Quarters; quarter++)
        {
            Job? job = findGroup()?.Job;
            Action? dropSilentRanks = job?.CallRoll();
            await Task.Delay(grace / Quarters, cancellationToken).ConfigureAwait(false);
            if (job is null || job != findGroup()?.Job) continue;

            dropSilentRanks?.Invoke();
            if (quarter < Quarters / 2 || control.IsSavingToStop) continue;
            job.Abandon($"rank {job.Rank} saves alone: the ranks had not all stopped after half of --grace {grace.TotalSeconds:0.###}");
        }
    }
}
