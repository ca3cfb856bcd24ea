using System.Runtime.InteropServices;
using Skein.Core;

namespace Skein.Collectives;

/// <summary>
/// SIGQUIT asks a rank for a dump and ends nothing, from before it meets the others until it has left. Thread-safe.
/// </summary>
internal sealed class QuitSignal : IDisposable
{
    private readonly PosixSignalRegistration? registration;
    private volatile Action? dump;

    public QuitSignal()
    {
        if (OperatingSystem.IsWindows() || !HostProcess.HandlesSignals) return;
        registration = PosixSignalRegistration.Create(PosixSignal.SIGQUIT, context =>
        {
            context.Cancel = true;
            dump?.Invoke();
        });
    }

    /// <summary>Lets each signal call <paramref name="action"/> from now on, on a thread of the pool.</summary>
    public void Serve(Action action) => dump = action;

    public void Dispose() => registration?.Dispose();
}
