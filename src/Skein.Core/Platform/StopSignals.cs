namespace Skein.Core.Platform;

/// <summary>
/// Handles the signals that ask a process to stop, until it is disposed. A shutdown sends SIGTERM and SIGHUP together, and tools such as
/// <c>timeout</c> send SIGTERM twice, so only a second Ctrl-C means that nobody wants to wait for a checkpoint.
/// </summary>
internal sealed class StopSignals : IDisposable
{
    // A registration that is collected stops handling its signal.
    private static IDisposable? untilExit;

    private readonly IDisposable[] registrations;
    private volatile bool hasArrived;
    private int interrupts;

    /// <param name="stop">Called with <see cref="ProcessSignal.Interrupt"/>, or with <see cref="ProcessSignal.Terminate"/>.</param>
    /// <param name="hurry">Called for every Ctrl-C after the first.</param>
    /// <param name="handlesHangUp">Whether SIGHUP counts as SIGTERM. Otherwise it keeps its default effect.</param>
    public StopSignals(Action<ProcessSignal> stop, Action hurry, bool handlesHangUp = true)
    {
        SystemProcesses system = SystemProcesses.Current;
        registrations =
        [
            system.Handle(ProcessSignal.Interrupt, Interrupt),
            handlesHangUp ? HandleTermination(Terminate) : system.Handle(ProcessSignal.Terminate, Terminate),
        ];

        void Interrupt()
        {
            hasArrived = true;
            stop(ProcessSignal.Interrupt);
            if (Interlocked.Increment(ref interrupts) > 1) hurry();
        }

        void Terminate()
        {
            hasArrived = true;
            stop(ProcessSignal.Terminate);
        }
    }

    /// <summary>Handles SIGTERM, and also SIGHUP unless the process ignores it, as under <c>nohup</c>.</summary>
    public static IDisposable HandleTermination(Action handler)
    {
        SystemProcesses system = SystemProcesses.Current;
        IDisposable terminate = system.Handle(ProcessSignal.Terminate, handler);
        IDisposable? hangUp = system.IsIgnored(ProcessSignal.HangUp) ? null : system.Handle(ProcessSignal.HangUp, handler);
        return new OnDispose(() =>
        {
            hangUp?.Dispose();
            terminate.Dispose();
        });
    }

    public void Dispose()
    {
        // A repeated SIGTERM or SIGHUP must neither cut an upload short nor replace the exit code.
        if (hasArrived && HostProcess.IsSkeins) untilExit ??= HandleTermination(static () => { });
        foreach (IDisposable registration in registrations) registration.Dispose();
    }
}
