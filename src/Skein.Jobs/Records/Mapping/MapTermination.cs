using Skein.Core;
using Skein.Core.Platform;

namespace Skein.Jobs.Records.Mapping;

/// <summary>
/// Ends a map's rank after SIGTERM with the exit code on which a scheduler requeues the job. The finished parts are all of a map's state,
/// so it is saved at any moment. The ranks still stop together if they can, so that none takes another for lost.
/// </summary>
/// <remarks>
/// The ranks exit with 75 within three seconds. A program that handles the signal itself sets <c>JobRunner.HandleSignals</c> to false.
/// </remarks>
internal sealed class MapTermination : IDisposable
{
    // The program's function cannot be interrupted, and may take any time for a row.
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(3);

    // Never disposed: a signal may race with Dispose.
    private readonly CancellationTokenSource stop;
    private readonly CancellationToken ofProgram;
    private readonly IDisposable? signal;
    private volatile bool isTerminated;

    /// <param name="handlesSignals">Whether the program leaves signals to Skein. Otherwise the process is never ended.</param>
    /// <param name="cancellationToken">The program's token. A program that cancels it chooses its own exit.</param>
    public MapTermination(bool handlesSignals, CancellationToken cancellationToken)
    {
        ofProgram = cancellationToken;
        stop = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        if (handlesSignals) signal = StopSignals.HandleTermination(Terminate);
    }

    /// <summary>Cancelled by SIGTERM, and with the program's token.</summary>
    public CancellationToken Token => stop.Token;

    /// <summary>Tells the ranks of a map that has stopped whether the signal has reached any of them. Collective.</summary>
    public void Share(ProcessGroup group)
    {
        bool[] ofRanks = group.GatherObjects(isTerminated);
        if (ofRanks.Contains(true)) isTerminated = true;
    }

    /// <summary>Exits the process if the signal has arrived.</summary>
    public void ExitIfTerminated()
    {
        if (!isTerminated || signal is null || ofProgram.IsCancellationRequested) return;
        Messages.Inform("stopped by SIGTERM; run the map again to resume with the missing parts");
        Environment.Exit(ExitCodes.Saved);
    }

    public void Dispose() => signal?.Dispose();

    private void Terminate()
    {
        if (StopPermit.IsWithheld) return;
        isTerminated = true;
        _ = ExitLaterAsync();
        stop.Cancel();
    }

    private async Task ExitLaterAsync()
    {
        await Task.Delay(Patience, CancellationToken.None);
        ExitIfTerminated();
    }
}
