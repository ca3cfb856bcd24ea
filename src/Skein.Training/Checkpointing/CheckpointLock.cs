using Skein.Collectives.Primitives;

namespace Skein.Training.Checkpointing;

/// <summary>
/// The lock that keeps other jobs from writing to a run's checkpoint storage; the first rank holds it. It is acquired on a background
/// thread, because an object store needs many seconds to tell a dead holder from a live one. Not thread-safe.
/// </summary>
/// <param name="storage">The storage to lock.</param>
internal sealed class CheckpointLock(CheckpointStorage storage) : IDisposable
{
    private Task<IDisposable?>? request;

    /// <summary>Starts to acquire the lock, unless it is held or already requested. Does not wait.</summary>
    public void Request()
    {
        if (request is { IsCompleted: false } or { IsCompletedSuccessfully: true, Result: not null }) return;
        request = Task.Factory.StartNew(storage.TryLock, CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
    }

    /// <summary>Waits for the outcome of <see cref="Request"/>.</summary>
    /// <returns>True once the lock is held; false if the timeout has passed first.</returns>
    /// <exception cref="IOException">Another job holds the lock, or the storage cannot be written to.</exception>
    public bool Wait(TimeSpan timeout)
    {
        if (Task.WaitAny([request!], timeout) < 0) return false;
        if (request!.Block() is not null) return true;
        throw new IOException($"another job writes its checkpoints to {storage.Name}: choose another folder, or wait until that job ends");
    }

    /// <summary>Releases the lock, now or as soon as a pending request has acquired it.</summary>
    public void Dispose() => request?.ContinueWith(
        static completed => completed.Result?.Dispose(), CancellationToken.None,
        TaskContinuationOptions.OnlyOnRanToCompletion | TaskContinuationOptions.ExecuteSynchronously, TaskScheduler.Default);
}
