using Microsoft.Extensions.Logging;
using Orleans.Storage;

namespace Skein.Federated.Server.Grains;

/// <summary>Runs a grain's rounds in the background, and retries one that fails.</summary>
internal static class RoundLoop
{
    private static readonly TimeSpan Pause = TimeSpan.FromSeconds(1);

    /// <summary>Runs rounds until the work is finished, the grain ends, or another silo has taken over.</summary>
    public static async Task RunAsync(Grain grain, Func<bool> isFinished, Func<Task> runRound, ILogger logger, CancellationToken end)
    {
        string? problem = null;
        while (!isFinished() && !end.IsCancellationRequested)
        {
            try
            {
                await runRound();
            }
            catch (OperationCanceledException) when (end.IsCancellationRequested)
            {
                return;
            }
            catch (InconsistentStateException)
            {
                // Another silo considers this one dead, and has resumed the work.
                ((IGrainBase)grain).DeactivateOnIdle();
                return;
            }
            catch (Exception error)
            {
                // Usually a full disk. Nothing is lost, and the round waits for space.
                if (error.Message != problem) logger.LogError("the round is paused and will be retried: {Reason}", error.Message);
                problem = error.Message;
                await Task.Delay(Pause, CancellationToken.None);
            }
        }
    }
}

/// <summary>Wakes the calls of one grain that wait for a change. Not thread-safe.</summary>
internal sealed class Signal
{
    private TaskCompletionSource next = new(TaskCreationOptions.RunContinuationsAsynchronously);

    /// <summary>Wakes all current waiters.</summary>
    public void Set()
    {
        next.SetResult();
        next = new(TaskCreationOptions.RunContinuationsAsynchronously);
    }

    /// <summary>Returns after the next <see cref="Set"/>, or after the time limit.</summary>
    public async Task WaitAsync(TimeSpan limit, CancellationToken cancellationToken)
    {
        try
        {
            await next.Task.WaitAsync(limit, cancellationToken);
        }
        catch (TimeoutException)
        {
            // The caller checks its condition again.
        }
    }
}
