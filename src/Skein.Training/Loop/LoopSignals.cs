using Skein.Core;
using Skein.Core.Platform;

namespace Skein.Training;

/// <summary>Makes Ctrl-C and SIGTERM save and stop a program's training, and SIGUSR1 save it, until it is disposed.</summary>
internal sealed class LoopSignals : IDisposable
{
    // Never disposed, because a signal may arrive at any time.
    private readonly TaskCompletionSource<ProcessSignal> firstSignal = new();
    private readonly CancellationTokenSource stopping = new();
    private readonly Action requestCheckpoint;
    private readonly StopSignals stopHandlers;
    private readonly IDisposable saveHandler;

    public LoopSignals(Action requestCheckpoint)
    {
        this.requestCheckpoint = requestCheckpoint;
        stopHandlers = new StopSignals(Stop, static () => SystemProcesses.Current.ExitDuringWork(StopExit.InterruptedCode));
        saveHandler = SystemProcesses.Current.Handle(ProcessSignal.Save, requestCheckpoint);
    }

    public CancellationToken Token => stopping.Token;

    /// <summary>Whether the first signal was Ctrl-C.</summary>
    public bool IsInterrupted => firstSignal.Task is { IsCompleted: true, Result: ProcessSignal.Interrupt };

    public void Dispose()
    {
        saveHandler.Dispose();
        stopHandlers.Dispose();
        firstSignal.TrySetResult(ProcessSignal.Terminate);
    }

    private void Stop(ProcessSignal signal)
    {
        if ((signal == ProcessSignal.Terminate && StopPermit.IsWithheld) || !firstSignal.TrySetResult(signal)) return;
        requestCheckpoint();
        stopping.Cancel();
    }
}
