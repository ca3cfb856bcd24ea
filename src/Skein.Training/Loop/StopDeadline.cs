using Skein.Collectives.Membership;
using Skein.Core;

namespace Skein.Training.Loop;

/// <summary>
/// A watchdog for the grace period between a stop signal and the process being killed. If the ranks do not all stop in time, it fails the
/// process group, so that this rank stops waiting and saves a checkpoint alone, as it would after a peer has died.
/// </summary>
/// <remarks>
/// The watchdog pings the other processes at the start of each quarter of the period, and acts at its end:
/// <list type="bullet">
/// <item>After each of the first three quarters, a rank that could save alone declares the processes lost that have not answered.</item>
/// <item>From half of the period on, a rank with the full state aborts the process group, and saves alone. It does not if the ranks have
/// begun to save together, which is faster.</item>
/// <item>Waits outside a process group, as for parameter servers, have no pings. They are aborted after half of the period, or after three
/// quarters if the ranks have begun to save together.</item>
/// </list>
/// </remarks>
internal sealed class StopDeadline : IDisposable
{
    private const int Quarters = 4;

    private readonly CancellationTokenSource ended = new();
    private readonly CancellationTokenRegistration registration;
    private readonly FitControl control;
    private readonly Func<SoloSave?> findSave;

    /// <param name="control">Supplies the grace period, and says whether a cancellation saves a checkpoint.</param>
    /// <param name="findSave">Returns the save that this rank could make alone; null if it could make none. Thread-safe.</param>
    /// <param name="cancellationToken">Starts the grace period.</param>
    public StopDeadline(FitControl control, Func<SoloSave?> findSave, CancellationToken cancellationToken)
    {
        this.control = control;
        this.findSave = findSave;
        // The shorter of the job's and the launcher's periods applies. Without either, there is no deadline.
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
        control.HasFailedBeforeStop = findSave()?.Communicator.HasLostRank == true;
        // The launcher of a failed job waits only for announced saves, and this rank may be in the middle of a long step.
        if (control.HasFailedBeforeStop || control.IsAsynchronous) WorkerEvents.Report(WorkerEventKind.Saving);
        for (int quarter = 1; quarter < Quarters; quarter++)
        {
            Communicator? communicator = findSave()?.Communicator;
            Action? dropSilentRanks = communicator?.PingPeers();
            await Task.Delay(grace / Quarters, cancellationToken).ConfigureAwait(false);
            // Abort the waits outside a process group.
            bool isOverdue = quarter >= (Quarters / 2) + (control.IsSavingToStop ? 1 : 0);
            Action<string>? abandon = control.Abandon + control.AbandonData;
            if (isOverdue) abandon?.Invoke($"the workers had not all stopped in time for --grace {grace.TotalSeconds:0.###}");
            // The pings are void if the ranks have formed a new process group meanwhile.
            if (findSave() is not { } save || save.Communicator != communicator) continue;

            dropSilentRanks?.Invoke();
            bool savesAlone = quarter >= Quarters / 2 && !control.IsSavingToStop && save.HasFullState;
            if (!savesAlone) continue;
            communicator.Abandon(
                $"rank {communicator.Rank} saves alone: the ranks had not all stopped after half of --grace {grace.TotalSeconds:0.###}");
        }
    }
}

/// <summary>A checkpoint that one rank could save without the other ranks.</summary>
/// <param name="Communicator">The communicator to abort, so that the rank stops waiting for its peers.</param>
/// <param name="HasFullState">
/// Whether the rank has the unsharded state. Otherwise it waits for every process that still answers pings.
/// </param>
internal sealed record SoloSave(Communicator Communicator, bool HasFullState);
