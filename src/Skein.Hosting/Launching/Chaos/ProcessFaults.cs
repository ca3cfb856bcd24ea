using Skein.Core.Chaos;

namespace Skein.Hosting.Launching.Chaos;

/// <summary>Kills and stops ranks of this node at the times that the job's <see cref="FaultPlan"/> has for it.</summary>
internal sealed class ProcessFaults : IAsyncDisposable
{
    private readonly CancellationTokenSource ending = new();
    private readonly WorkerGroup workers;
    private readonly FaultPlan? plan;
    private readonly string? directory;
    private readonly Task playing;

    /// <summary>Begins with it, if there is a plan.</summary>
    public ProcessFaults(LaunchOptions options, WorkerGroup workers)
    {
        this.workers = workers;
        (plan, directory) = (options.Faults, options.RunDirectory);
        playing = plan?.PlayAsync(static fault => fault.Kind is FaultKind.Kill or FaultKind.Stop, Befall, ending.Token)
            ?? Task.CompletedTask;
    }

    /// <summary>No rank is killed or stopped from here on, and those that are stopped go on.</summary>
    public async ValueTask DisposeAsync()
    {
        await ending.CancelAsync().ConfigureAwait(false);
        await playing.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        ending.Dispose();
    }

    private void Befall(Fault fault)
    {
        var rank = fault.Rank!.Value;
        if (!workers.Processes().ContainsKey(rank)) return;
        plan!.Log(directory!, fault, rank);
        workers.Signal(rank, fault.Kind == FaultKind.Kill ? ProcessSignal.Kill : ProcessSignal.Stop);
        if (fault.Length is { } length) _ = ContinueAsync(rank, length);
    }

    private async Task ContinueAsync(int rank, TimeSpan length)
    {
        await Task.Delay(length, ending.Token).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        workers.Signal(rank, ProcessSignal.Continue);
    }
}
