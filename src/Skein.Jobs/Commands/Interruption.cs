using System.ComponentModel;
using Skein.Collectives.Rendezvous;
using Skein.Core;
using Skein.Core.Platform;

namespace Skein.Jobs;

/// <summary>
/// Cancels a token on SIGINT and SIGTERM, until it is disposed. SIGHUP counts as SIGTERM unless it is ignored.
/// Only a second Ctrl-C shortens a grace period.
/// </summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed class Interruption : IDisposable
{
    // Never disposed: a second signal may race with Dispose.
    private readonly CancellationTokenSource cancellation;
    private readonly StopSignals? signals;
    private readonly TimeSpan? grace, graceToSave;
    private volatile int exitCode = ExitCodes.Interrupted;
    private volatile bool isSaving;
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
        cancellation = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        if (HostProcess.HandlesSignals) signals = new StopSignals(Stop, Hurry, handlesHangUp);
    }

    /// <summary>Called on a SIGTERM, before the token is cancelled.</summary>
    public Action? Terminating { get; set; }

    /// <summary>Cancelled by the first signal.</summary>
    public CancellationToken Token => cancellation.Token;

    /// <summary>The exit code of a command that was interrupted. A launcher tells by it which signal ended one of its ranks.</summary>
    public int ExitCode => exitCode;

    /// <summary>Called on Ctrl-C and SIGTERM, before the token is cancelled.</summary>
    internal Action? Saving { get; set; }

    /// <summary>The first signal; null if only the caller's token has been cancelled, or nothing.</summary>
    internal ProcessSignal? Signal { get; private set; }

    /// <summary>The exit code of a command that has stopped, and can be resumed.</summary>
    internal int SavedExitCode => Signal == ProcessSignal.Interrupt ? ExitCodes.Interrupted : ExitCodes.Saved;

    /// <summary>Called once, on another thread, just before a second Ctrl-C or the end of a grace period exits the process.</summary>
    internal Action? Abandoning { get; set; }

    /// <summary>Acts as on SIGTERM, but never ends the process.</summary>
    internal void Terminate() => Cancel(ProcessSignal.Terminate);

    /// <summary>Starts handling the signals for work that may take any time to stop, unless a second Ctrl-C ends the process.</summary>
    internal static Interruption WithoutDeadline(CancellationToken cancellationToken = default) =>
        new(Timeout.InfiniteTimeSpan, cancellationToken: cancellationToken);

    /// <inheritdoc/>
    public void Dispose()
    {
        // A grace period that is running still ends the process, but the work has stopped.
        Abandoning = null;
        signals?.Dispose();
    }

    private void Stop(ProcessSignal signal)
    {
        bool terminates = signal == ProcessSignal.Terminate;
        if (terminates && StopPermit.IsWithheld) return;
        bool saves = Saving is not null || (terminates && Terminating is not null);
        if (saves) isSaving = true;
        Cancel(signal);
        if ((saves ? graceToSave : grace) is { } time) _ = ExitAfterAsync(time, saves);
    }

    private void Cancel(ProcessSignal signal)
    {
        Signal ??= signal;
        if (Signal == ProcessSignal.Terminate && LauncherEnvironment.HasRank()) exitCode = ExitCodes.Terminated;
        if (signal == ProcessSignal.Terminate) Terminating?.Invoke();
        Saving?.Invoke();
        cancellation.Cancel();
    }

    private async Task ExitAfterAsync(TimeSpan time, bool endsSave)
    {
        await Task.Delay(time, CancellationToken.None);
        if (endsSave || !isSaving) Exit();
    }

    private void Hurry()
    {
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
