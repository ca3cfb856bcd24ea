namespace Skein.Core;

/// <summary>Wakes the tasks that wait for a change. Take <see cref="Next"/> before or together with the state. Thread-safe.</summary>
internal sealed class Signal
{
    private TaskCompletionSource next = new(TaskCreationOptions.RunContinuationsAsynchronously);

    /// <summary>Completes at the next <see cref="Set"/>.</summary>
    public Task Next => Volatile.Read(ref next).Task;

    /// <summary>Returns whether a change came within the time limit, which may be infinite.</summary>
    public static async Task<bool> WaitAsync(Task change, TimeSpan limit, TimeProvider clock, CancellationToken cancellationToken)
    {
        try
        {
            await change.WaitAsync(limit, clock, cancellationToken).ConfigureAwait(false);
            return true;
        }
        catch (TimeoutException)
        {
            return false;
        }
    }

    /// <summary>Returns after the next <see cref="Set"/>, or after the time limit.</summary>
    public Task WaitAsync(TimeSpan limit, CancellationToken token) => WaitAsync(Next, limit, TimeProvider.System, token);

    /// <summary>Wakes all current waiters.</summary>
    public void Set() => Interlocked.Exchange(ref next, new(TaskCreationOptions.RunContinuationsAsynchronously)).SetResult();
}
