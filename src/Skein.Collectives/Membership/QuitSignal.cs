using Skein.Core;
using Skein.Core.Platform;

namespace Skein.Collectives;

/// <summary>
/// SIGQUIT asks a rank for a dump and ends nothing, from before it meets the others until it has left. Thread-safe.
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

    /// <summary>Lets each signal call <paramref name="action"/> from now on, on a thread of the pool.</summary>
    public void Serve(Action action) => dump = action;

    public void Dispose() => registration?.Dispose();
}
