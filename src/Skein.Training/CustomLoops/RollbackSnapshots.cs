using System.Diagnostics;
using Skein.Training.Elastic;

namespace Skein.Training;

/// <summary>
/// The state at a recent boundary, to which an elastic custom loop returns after a failure. A trainer repeats only the failed step, but a
/// program's iteration may have stepped a scheduler or one of two models by then.
/// </summary>
/// <param name="state">The training state.</param>
/// <param name="mirror">Backs up a sharded state on other ranks; null for replicas, each of which keeps a copy.</param>
internal sealed class RollbackSnapshots(TrainerState state, StateMirror? mirror) : IDisposable
{
    // Copies may take 2% of the time, like a mirror's, and a millisecond of each step, so that a small model repeats only one.
    private const int IntervalPerCopyDuration = 50;
    private static readonly TimeSpan FreeCopyDuration = TimeSpan.FromMilliseconds(1);

    private LiveState? copy;
    private TrainingPosition copyPosition;
    private long lastCopyEnd;
    private TimeSpan copyDuration;

    /// <summary>Whether this generation has no point yet.</summary>
    public bool IsEmpty { get; private set; } = true;

    /// <summary>Whether this rank asks the others for a new copy.</summary>
    public bool IsCopyDue => mirror is null && Stopwatch.GetElapsedTime(lastCopyEnd) >= (copyDuration - FreeCopyDuration) * IntervalPerCopyDuration;

    /// <summary>The copy; null if there is none.</summary>
    public FitSnapshot? Latest => copy is { Parts: var parts } ? new(copyPosition, IsFull: true, () => parts) : null;

    /// <summary>Returns whether the mirror is due, which all ranks know alike.</summary>
    public bool IsMirrorDue(long logicalTime) => mirror?.IsDue(logicalTime) == true;

    /// <summary>Keeps the state of the mark. Collective.</summary>
    /// <param name="logicalTime">The boundary.</param>
    /// <param name="waits">Whether a failure right after the call must already return here.</param>
    public void Capture(long logicalTime, bool waits)
    {
        IsEmpty = false;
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
        lastCopyEnd = Stopwatch.GetTimestamp();
        copyDuration = Stopwatch.GetElapsedTime(start, lastCopyEnd);
    }

    public void Dispose() => copy?.Dispose();
}
