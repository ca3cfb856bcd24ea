using Skein.Core;

namespace Skein.Collectives.Membership;

/// <summary>
/// Makes SIGQUIT dump a rank's diagnostics instead of ending its process. The handler is installed from before the rendezvous until the
/// rank has left, and ignores the signal until <see cref="Serve"/> is called. Thread-safe.
/// </summary>
internal sealed class QuitSignal : IDisposable
{
    private readonly IDisposable? registration;
    private volatile Action? dump;

    public QuitSignal()
    {
        if (!HostProcess.HandlesSignals) return;
        registration = SystemProcesses.Current.Handle(ProcessSignal.Quit, () => dump?.Invoke());
    }

    /// <summary>Sets the action that each signal runs from now on, on a thread-pool thread.</summary>
    public void Serve(Action action) => dump = action;

    public void Dispose() => registration?.Dispose();
}
