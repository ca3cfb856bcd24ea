using Skein.Core;
using Skein.Core.Platform;

namespace Skein.Training.Loop;

/// <summary>
/// The signal handlers of a training program, until they are disposed. Ctrl-C and SIGTERM request a checkpoint and cancel
/// <see cref="Token"/>. SIGUSR1 only requests a checkpoint.
/// </summary>
internal sealed class LoopSignals : IDisposable
{
    private readonly TaskCompletionSource<ProcessSignal> firstSignal = new();

    // Never disposed, because a signal may arrive at any time.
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
        // A signal that is still being delivered then counts as a second one, and does nothing.
        firstSignal.TrySetResult(ProcessSignal.Terminate);
    }

    private void Stop(ProcessSignal signal)
    {
        // When a preemptible host shuts down, only its launcher knows whether the SIGTERM should stop the job.
        if ((signal == ProcessSignal.Terminate && StopPermit.IsWithheld) || !firstSignal.TrySetResult(signal)) return;
        requestCheckpoint();
        stopping.Cancel();
    }
}
