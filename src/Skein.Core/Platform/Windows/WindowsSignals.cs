using System.Runtime.Versioning;

namespace Skein.Core.Platform.Windows;

/// <summary>
/// Signals between processes, which Windows lacks. While a process handles a signal, it waits on a semaphore that is named after its ID and
/// the signal. A sender releases it, and learns from its absence that the signal is not handled. The console's events reach the same
/// handlers. Thread-safe.
/// </summary>
[SupportedOSPlatform("windows")]
internal static class WindowsSignals
{
    private static readonly Dictionary<ProcessSignal, Listener> Listeners = [];
    private static readonly Lock Gate = new();

    public static void Add(ProcessSignal signal, Action handler)
    {
        lock (Gate)
        {
            if (!Listeners.TryGetValue(signal, out Listener? listener)) Listeners[signal] = listener = new Listener(signal);
            listener.Handlers += handler;
        }
    }

    public static void Remove(ProcessSignal signal, Action handler)
    {
        Listener listener;
        lock (Gate)
        {
            listener = Listeners[signal];
            if ((listener.Handlers -= handler) is not null) return;
            Listeners.Remove(signal);
        }

        // Outside the lock, because Windows may wait here for a handler that is running.
        listener.Dispose();
    }

    /// <summary>Returns false if the process does not handle the signal.</summary>
    public static bool TrySend(int process, ProcessSignal signal)
    {
        if (!Semaphore.TryOpenExisting(NameOf(process, signal), out Semaphore? arrivals)) return false;
        using (arrivals) arrivals.Release();
        return true;
    }

    private static string NameOf(int process, ProcessSignal signal) => $@"Local\skein-{process}-{signal}";

    private sealed class Listener : IDisposable
    {
        private readonly Semaphore arrivals;
        private readonly RegisteredWaitHandle wait;
        private readonly PosixSignalRegistration[] console;
        private readonly TaskCompletionSource released = new();

        public Listener(ProcessSignal signal)
        {
            arrivals = new Semaphore(0, int.MaxValue, NameOf(Environment.ProcessId, signal));
            wait = ThreadPool.UnsafeRegisterWaitForSingleObject(
                arrivals, (_, _) => Raise(), null, Timeout.Infinite, executeOnlyOnce: false);
            console = signal switch
            {
                ProcessSignal.Quit => [SystemProcesses.Register(PosixSignal.SIGQUIT, Raise)],
                ProcessSignal.Interrupt => [SystemProcesses.Register(PosixSignal.SIGINT, Raise)],
                ProcessSignal.Terminate =>
                [
                    SystemProcesses.Register(PosixSignal.SIGHUP, RaiseAndLinger),
                    SystemProcesses.Register(PosixSignal.SIGTERM, RaiseAndLinger),
                ],
                _ => [],
            };
        }

        public Action? Handlers { get; set; }

        public void Dispose()
        {
            released.SetResult();
            foreach (PosixSignalRegistration registration in console) registration.Dispose();
            wait.Unregister(null);
            arrivals.Dispose();
        }

        // When a console closes or the system shuts down, the process ends as soon as this returns, or after a few seconds.
        private void RaiseAndLinger()
        {
            Raise();
            released.Task.Wait(TimeSpan.FromSeconds(20));
        }

        private void Raise()
        {
            Action? handlers;
            lock (Gate) handlers = Handlers;
            handlers?.Invoke();
        }
    }
}
