using Skein.Core;
using Skein.Core.Platform;

namespace Skein.Training;

/// <summary>Makes Ctrl-C and SIGTERM save and stop a <see cref="DistributedLoop"/>, and SIGUSR1 save it, until it is disposed.</summary>
internal sealed class LoopSignals : IDisposable
{
    // Never disposed, because a signal may arrive at any time.
    private readonly TaskCompletionSource<ProcessSignal> first = new();
    private readonly CancellationTokenSource stopping = new();
    private readonly FitControl control;
    private readonly StopSignals stops;
    private readonly IDisposable saves;

    public LoopSignals(FitControl control)
    {
        this.control = control;
        stops = new StopSignals(Stop, static () => Environment.Exit(StopExit.InterruptedCode));
        saves = SystemProcesses.Current.Handle(ProcessSignal.Save, control.RequestCheckpoint);
    }

    public CancellationToken Token => stopping.Token;

    /// <summary>Whether the first signal was Ctrl-C.</summary>
    public bool IsInterrupted => first.Task is { IsCompleted: true, Result: ProcessSignal.Interrupt };

    public void Dispose()
    {
        saves.Dispose();
        stops.Dispose();
        first.TrySetResult(ProcessSignal.Terminate);
    }

    private void Stop(ProcessSignal signal)
    {
        if ((signal == ProcessSignal.Terminate && StopPermit.IsWithheld) || !first.TrySetResult(signal)) return;
        // After Ctrl-C, the launcher waits only for announced saves.
        WorkerEvents.Report(WorkerEventKind.Saving);
        control.RequestCheckpoint();
        stopping.Cancel();
    }
}
