using Skein.Core;

namespace Skein.Hosting.Launching;

/// <summary>
/// Cancels a token on SIGINT and SIGTERM, until it is disposed. SIGHUP counts as SIGTERM unless it is ignored.
/// Only a second Ctrl-C shortens a grace period.
/// </summary>
/// <remarks>A launcher and a job treat the caller's token like SIGTERM, except that the token never ends the process.</remarks>
internal sealed class Interruption : IDisposable
{
    private readonly TaskCompletionSource<ProcessSignal> first = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private readonly TaskCompletionSource second = new(TaskCreationOptions.RunContinuationsAsynchronously);

    // Never disposed: a second signal may race with Dispose.
    private readonly CancellationTokenSource cancellation = new();
    private readonly List<IDisposable> registrations = [];
    private readonly StopSignals? signals;
    private readonly TimeSpan? grace, graceToSave;
    private volatile int exitCode = Signals.Interrupted;
    private volatile bool isSaving;
    private volatile bool isDisposed;
    private int exits;

    /// <summary>Starts handling the signals.</summary>
    /// <param name="grace">The time after a signal at which the process exits if it has ignored the token. Null: never.</param>
    /// <param name="graceToSave">The same if the work saves before it stops. Null: <paramref name="grace"/>.</param>
    /// <param name="cancellationToken">Also cancels <see cref="Token"/>.</param>
    public Interruption(TimeSpan? grace = null, TimeSpan? graceToSave = null, CancellationToken cancellationToken = default)
        : this(handlesHangUp: true, grace, graceToSave, cancellationToken) { }

    /// <summary>Starts handling the signals, and SIGHUP only if <paramref name="handlesHangUp"/> is true.</summary>
    internal Interruption(bool handlesHangUp, TimeSpan? grace, TimeSpan? graceToSave, CancellationToken cancellationToken)
    {
        this.grace = grace;
        this.graceToSave = graceToSave ?? grace;
        registrations.Add(cancellationToken.Register(() => Cancel(ProcessSignal.Terminate)));
        if (HostProcess.HandlesSignals) signals = new StopSignals(Stop, Hurry, handlesHangUp);
    }

    /// <summary>Cancelled by the first signal.</summary>
    public CancellationToken Token => cancellation.Token;

    /// <summary>The exit code of a command that was interrupted. A launcher tells by it which signal ended one of its ranks.</summary>
    public int ExitCode => exitCode;

    /// <summary>The first request to stop. The caller's token counts as SIGTERM.</summary>
    internal Task<ProcessSignal> First => first.Task;

    /// <summary>Completes with a second Ctrl-C, whose sender does not want to wait for a checkpoint.</summary>
    internal Task Second => second.Task;

    /// <summary>The first signal; null if only the caller's token has been cancelled, or nothing.</summary>
    internal ProcessSignal? Signal { get; private set; }

    /// <summary>Whether a signal has started a grace period, after which the process exits.</summary>
    internal bool EndsProcess => grace is not null && Signal is not null;

    /// <summary>The exit code of a command that has stopped, and can be resumed.</summary>
    internal int SavedExitCode => Signal == ProcessSignal.Interrupt ? Signals.Interrupted : Signals.TryAgain;

    /// <summary>Whether the work saves before it stops, and so gets the grace period of a save.</summary>
    internal bool SavesOnStop { get; set; }

    /// <summary>Called for each SIGUSR1 that a launcher gets, which asks for a checkpoint and ends nothing.</summary>
    internal Action? SaveAsked { get; set; }

    /// <summary>Called for each SIGQUIT that a launcher gets, which asks for dumps and ends nothing.</summary>
    internal Action? QuitAsked { get; set; }

    /// <summary>Called once, on another thread, just before a second Ctrl-C or the end of a grace period exits the process.</summary>
    internal Action? Abandoning { get; set; }

    /// <inheritdoc/>
    public void Dispose()
    {
        isDisposed = true;
        Abandoning = null;
        signals?.Dispose();
        foreach (IDisposable registration in registrations) registration.Dispose();
    }

    /// <summary>Starts handling the signals for work that may take any time to stop, unless a second Ctrl-C ends the process.</summary>
    internal static Interruption WithoutDeadline(CancellationToken cancellationToken = default) =>
        ForJob(Timeout.InfiniteTimeSpan, graceToSave: null, HostProcess.IsSkeins, cancellationToken);

    /// <summary>Starts handling the signals for a job, whose grace periods apply only if it may end its process.</summary>
    internal static Interruption ForJob(TimeSpan grace, TimeSpan? graceToSave, bool mayExit, CancellationToken cancellationToken)
    {
        if (mayExit) return new(grace, graceToSave, cancellationToken);
        var guest = new Interruption(cancellationToken: cancellationToken);
        // A user who keeps pressing Ctrl-C then gets the host's own response.
        _ = guest.Second.ContinueWith(_ => guest.signals?.Dispose(), TaskScheduler.Default);
        return guest;
    }

    /// <summary>Starts handling the signals for a launcher, which passes them on to its workers, and SIGQUIT and SIGUSR1 too.</summary>
    internal static Interruption ForLauncher(CancellationToken cancellationToken)
    {
        var launcher = new Interruption(cancellationToken: cancellationToken);
        if (!HostProcess.HandlesSignals) return launcher;
        launcher.registrations.Add(SystemProcesses.Current.Handle(ProcessSignal.Quit, () => launcher.QuitAsked?.Invoke()));
        launcher.registrations.Add(SystemProcesses.Current.Handle(ProcessSignal.Save, () => launcher.SaveAsked?.Invoke()));
        return launcher;
    }

    /// <summary>Acts as on SIGTERM, but never ends the process.</summary>
    internal void Terminate() => Receive(ProcessSignal.Terminate);

    private void Stop(ProcessSignal signal)
    {
        if (signal == ProcessSignal.Terminate && StopPermit.IsWithheld) return;
        bool saves = SavesOnStop;
        if (saves) isSaving = true;
        Receive(signal);
        if ((saves ? graceToSave : grace) is { } time) _ = ExitAfterAsync(time, saves);
    }

    private void Receive(ProcessSignal signal)
    {
        Signal ??= signal;
        if (Signal == ProcessSignal.Terminate && LauncherEnvironment.HasRank()) exitCode = Signals.Terminated;
        Cancel(signal);
    }

    private void Cancel(ProcessSignal signal)
    {
        if (first.TrySetResult(signal)) cancellation.Cancel();
    }

    private async Task ExitAfterAsync(TimeSpan time, bool endsSave)
    {
        await Task.Delay(time, CancellationToken.None).ConfigureAwait(false);
        // Once the work has stopped, a program shuts down at its own pace.
        if (isDisposed && !HostProcess.IsSkeins) return;
        if (endsSave || !isSaving) Exit();
    }

    private void Hurry()
    {
        second.TrySetResult();
        if (grace is not null) Exit();
    }

    private void Exit()
    {
        if (Interlocked.Increment(ref exits) > 1) return;
        try
        {
            Abandoning?.Invoke();
        }
        finally
        {
            SystemProcesses.Current.ExitDuringWork(exitCode);
        }
    }
}
