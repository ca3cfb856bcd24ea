using Skein.Collectives;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Keeps other jobs from a training's checkpoints; the first rank holds it. A bucket takes many seconds to tell a job that has died from
/// one that lives, and so it is asked on a thread of its own. Not thread-safe.
/// </summary>
/// <param name="storage">Where they are.</param>
internal sealed class CheckpointLock(CheckpointStorage storage) : IDisposable
{
    private Task<IDisposable?>? request;

    /// <summary>Asks for it without waiting, unless it is held or the answer is still to come.</summary>
    public void Request()
    {
        if (request is { IsCompleted: false } or { IsCompletedSuccessfully: true, Result: not null }) return;
        request = Task.Factory.StartNew(storage.TryLock, CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
    }

    /// <summary>Waits for the answer to <see cref="Request"/>.</summary>
    /// <returns>True once it is held, false if the time is over before.</returns>
    /// <exception cref="IOException">Another job has it, or the storage cannot be written to.</exception>
    public bool Wait(TimeSpan timeout)
    {
        if (Task.WaitAny([request!], timeout) < 0) return false;
        if (request!.Block() is not null) return true;
        throw new IOException($"another job writes its checkpoints to {storage.Name}: choose another folder, or wait until that job ends");
    }

    /// <summary>Lets go of it: now, or as soon as the answer has come.</summary>
    public void Dispose() => request?.ContinueWith(
        static completed => completed.Result?.Dispose(), CancellationToken.None,
        TaskContinuationOptions.OnlyOnRanToCompletion | TaskContinuationOptions.ExecuteSynchronously, TaskScheduler.Default);
}
