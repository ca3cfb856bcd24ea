using Skein.Collectives;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Keeps other jobs from a training's checkpoints; the first rank holds it. A bucket takes many seconds to tell a job that has died from
/// one that lives, and so it is asked on a thread of its own. Not thread-safe.
/// </summary>
/// <param name="storage">Where they are.</param>
internal sealed class CheckpointLock(CheckpointStorage storage) : IDisposable
{
    private Task<IDisposable?>? asking;

    /// <summary>Asks for it without waiting, unless it is held or the answer is still to come.</summary>
    public void Ask()
    {
        if (asking is { IsCompleted: false } or { IsCompletedSuccessfully: true, Result: not null }) return;
        asking = Task.Factory.StartNew(storage.TryLock, CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
    }

    /// <summary>Waits for the answer to <see cref="Ask"/>.</summary>
    /// <returns>True once it is held, false if the time is over before.</returns>
    /// <exception cref="IOException">Another job has it, or the storage cannot be written to.</exception>
    public bool Wait(TimeSpan time)
    {
        if (Task.WaitAny([asking!], time) < 0) return false;
        if (asking!.Block() is not null) return true;
        throw new IOException($"another job writes its checkpoints to {storage.Name}: choose another folder, or wait until that job ends");
    }

    /// <summary>Lets go of it: now, or as soon as the answer has come.</summary>
    public void Dispose() => asking?.ContinueWith(
        static answer => answer.Result?.Dispose(), CancellationToken.None,
        TaskContinuationOptions.OnlyOnRanToCompletion | TaskContinuationOptions.ExecuteSynchronously, TaskScheduler.Default);
}
