using Skein.Collectives;
using Skein.Core;

namespace Skein.Training;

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
    private readonly Func<SoloSave?> findSave;

    /// <param name="control">Has the grace period, and says whether a cancellation saves.</param>
    /// <param name="findSave">Returns what this rank could save without the others; null for nothing. Thread-safe.</param>
    /// <param name="cancellationToken">Starts the grace period.</param>
    public StopDeadline(FitControl control, Func<SoloSave?> findSave, CancellationToken cancellationToken)
    {
        this.control = control;
        this.findSave = findSave;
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
            // Outside a process group there is no roll call, so a joint save gets one more quarter instead.
            bool isOverdue = quarter >= (Quarters / 2) + (control.IsSavingToStop ? 1 : 0);
            Action<string>? abandon = control.Abandon + control.AbandonData;
            if (isOverdue) abandon?.Invoke($"the workers had not all stopped in time for --grace {grace.TotalSeconds:0.###}");
            if (findSave() is not { } save || save.Communicator != communicator) continue;

            dropSilentRanks?.Invoke();
            if (quarter < Quarters / 2 || control.IsSavingToStop || !save.HasFullState) continue;
            communicator.Abandon($"rank {communicator.Rank} saves alone: the ranks had not all stopped after half of --grace {grace.TotalSeconds:0.###}");
        }
    }
}

/// <summary>A save that one rank could make without the others.</summary>
/// <param name="Communicator">The ranks that it would stop waiting for.</param>
/// <param name="HasFullState">Whether it has the whole state. Otherwise the rank waits for every process that still answers.</param>
internal sealed record SoloSave(Communicator Communicator, bool HasFullState);
