using Skein.Collectives.Primitives;
using Skein.ParameterServer;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Holds the full training state while no step changes it: during an elastic job's rendezvous, and after a fit. Any thread can then save it
/// as a checkpoint at once, without the data and without other ranks, even if the training thread is blocked. Thread-safe.
/// </summary>
internal sealed class IdleState
{
    private const int MaxDelayedRank = 4;

    // All surviving ranks try to save. Higher ranks wait a little, and then mostly find the checkpoint written.
    private static readonly TimeSpan DelayPerRank = TimeSpan.FromMilliseconds(200);

    // Longer than a worker takes to restart. Preemptions come in waves, so a job that waits longer may soon lose its other workers.
    private static readonly TimeSpan MaxUnsavedWait = TimeSpan.FromSeconds(30);

    private readonly Lock gate = new();
    private HeldState? held;

    /// <summary>This process's rank in its latest group.</summary>
    public int Rank { get; set; }

    /// <summary>Whether there is a state to save.</summary>
    public bool IsHeld => Volatile.Read(ref held) is not null;

    /// <summary>Replaces the state. Its memory must stay valid until the next call, or <see cref="Release"/>, has returned.</summary>
    /// <param name="checkpoint">The writer of the state; null if this rank cannot save, or nothing has been trained.</param>
    /// <param name="position">The training progress.</param>
    /// <param name="read">Returns the state.</param>
    public void Hold(EmergencyCheckpoint? checkpoint, TrainingPosition position, Func<TrainingState> read)
    {
        lock (gate) held = checkpoint is null ? null : new(checkpoint, position, read);
    }

    /// <summary>Forgets the state, after waiting for any save.</summary>
    public void Release()
    {
        lock (gate) held = null;
    }

    /// <summary>
    /// Saves the state. Returns the step that can be resumed; null if there is no state, or if saving has failed with a warning.
    /// </summary>
    public long? Save()
    {
        if (!IsHeld) return null;
        Task.Delay(DelayPerRank * Math.Min(Rank, MaxDelayedRank)).Block();
        lock (gate)
        {
            using var scope = NewDisposeScope();
            return held?.Checkpoint.WriteAlone(held.Read(), held.Position);
        }
    }

    /// <summary>Returns the state, on the thread that holds and releases it; null if there is none.</summary>
    public TrainingState? Read() => held?.Read();

    /// <summary>Waits for a rendezvous. If that takes long, a job with a checkpoint interval saves the state once.</summary>
    public async Task<ProcessGroup> SaveWhileWaitingAsync(Task<ProcessGroup> joining)
    {
        if (Volatile.Read(ref held)?.Checkpoint.Options is { Interval: { } interval } options)
        {
            Task limitedWait = joining.WaitAsync(interval < MaxUnsavedWait ? interval : MaxUnsavedWait);
            await limitedWait.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
            if (!joining.IsCompleted && Save() is { } step) options.Warn($"training waits for more workers, and step {step} is saved");
        }

        return await joining.ConfigureAwait(false);
    }

    /// <summary>
    /// Returns whether an error leaves the state worth saving. After any other error in a step, such as a loss that is NaN, the state would
    /// replace a good checkpoint by a bad one.
    /// </summary>
    public static bool IsSoundAfter(Exception error) => error is IOException or UnauthorizedAccessException or InvalidDataException
        or PeerLostException or CollectiveTimeoutException or RendezvousException or ParameterServerException { IsDivergence: false }
        or InvalidOperationException { InnerException: CollectiveMismatchException };

    private sealed record HeldState(EmergencyCheckpoint Checkpoint, TrainingPosition Position, Func<TrainingState> Read);
}
