using System.Diagnostics;
using Skein.Training.Elastic;
using Skein.Training.Loop;

namespace Skein.Training.CustomLoops;

/// <summary>
/// An in-memory snapshot of a recent iteration boundary, to which an elastic <see cref="DistributedLoop"/> rolls back after a failure, like
/// <c>state.commit()</c> in Horovod. A <see cref="Trainer"/> only repeats the failed step, but a program's iteration may already have
/// stepped a scheduler, or one of two models.
/// </summary>
/// <param name="state">The training state.</param>
/// <param name="mirror">
/// Backs up a sharded state on other ranks. It is null for a replicated state, of which each rank makes a local copy.
/// </param>
internal sealed class RollbackSnapshots(TrainerState state, StateMirror? mirror) : IDisposable
{
    // The time between two local copies is 50 times as long as a copy takes, so that copies cost 2% of the training time. The first
    // millisecond counts as free, so that a small model is copied in every step, and repeats only one step after a failure.
    private readonly Throttle copies = new(factor: 50, free: TimeSpan.FromMilliseconds(1));

    private LiveState? copy;
    private TrainingPosition copyPosition;

    /// <summary>Whether no snapshot has been captured since the ranks last regrouped.</summary>
    public bool IsEmpty => Steps is null;

    /// <summary>The step count of the latest snapshot; null if there is none.</summary>
    public long? Steps { get; private set; }

    /// <summary>Whether this rank's timing calls for a new local copy, which it then requests from all ranks.</summary>
    public bool IsCopyDue => mirror is null && copies.IsDue;

    /// <summary>The latest local copy; null if there is none.</summary>
    public FitSnapshot? Latest => copy is { Parts: var parts } ? new(copyPosition, IsFull: true, () => parts) : null;

    /// <summary>Returns whether a backup of the sharded state is due. The result is the same on all ranks.</summary>
    public bool IsMirrorDue(long logicalTime) => mirror?.IsDue(logicalTime) == true;

    /// <summary>Captures the state at the current iteration boundary. Collective.</summary>
    /// <param name="logicalTime">The number of the boundary.</param>
    /// <param name="waits">
    /// Whether to wait for the backup, so that a failure right after the call already rolls back to this boundary.
    /// </param>
    public void Capture(long logicalTime, bool waits)
    {
        Steps = state.Position.TotalSteps;
        if (mirror is not null)
        {
            mirror.Snapshot(logicalTime, state.Snapshot);
            if (waits) mirror.Wait();
            return;
        }

        long start = Stopwatch.GetTimestamp();
        copy?.Dispose();
        copy = LiveState.CopyFrom(state.Snapshot(), state.Position.TotalSteps);
        copyPosition = state.Position;
        copies.Record(Stopwatch.GetElapsedTime(start));
    }

    public void Dispose() => copy?.Dispose();
}
