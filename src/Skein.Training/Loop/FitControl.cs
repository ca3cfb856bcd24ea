using Skein.Collectives;

namespace Skein.Training;

/// <summary>
/// One rank's requests to cancel, save and pause a fit, and the agreement of all ranks on them. In an elastic job it outlives the fits, so
/// that no request is lost between two of them. Requests may come from any thread.
/// </summary>
internal sealed class FitControl
{
    private volatile bool isCheckpointRequested;
    private volatile bool isSavingToStop;

    /// <summary>The control of the enclosing job, whose request for a checkpoint this fit serves; null for the job's main fit.</summary>
    public FitControl? Parent { get; init; }

    /// <summary>Returns whether a cancellation must save first, as after Ctrl-C or SIGTERM.</summary>
    public Func<bool> IsTerminated { get; init; } = static () => false;

    /// <summary>The time that such a cancellation has for saving; null if only a launcher limits it.</summary>
    public TimeSpan? Grace { get; init; }

    /// <summary>Returns what this rank requests so that the process group can change: nothing, a pause, or a save and a pause.</summary>
    public Func<ControlRequests> ReadPause { get; set; } = static () => ControlRequests.None;

    /// <summary>The <see cref="IOtherRanks.Abandon"/> of the latest fit that has checkpoints; null before that.</summary>
    public Action<string>? Abandon { get; set; }

    /// <summary>Does the same for waits for samples that other workers hold.</summary>
    public Action<string>? AbandonData { get; set; }

    /// <summary>Whether that fit's ranks do not wait for each other, so that one may be stopped for a loss that it has not seen.</summary>
    public bool IsAsynchronous { get; set; }

    /// <summary>Whether a rank was already lost when the request to stop came, as when a launcher ends a failed job.</summary>
    public bool HasFailedBeforeStop { get; set; }

    /// <summary>Whether this rank has left a job that continues without it, so that it has nothing to save or lose.</summary>
    public bool HasLeftJob { get; set; }

    /// <summary>Whether a supervisor makes the last save. Otherwise the trainer does.</summary>
    public bool IsSupervised { get; set; }

    /// <summary>Whether the supervisor holds the finished fit's state, which it can save without the other ranks.</summary>
    public bool IsStateHeld { get; set; }

    /// <summary>Whether a request for a checkpoint is outstanding.</summary>
    public bool IsCheckpointRequested
    {
        get => (Parent ?? this).isCheckpointRequested;
        set => (Parent ?? this).isCheckpointRequested = value;
    }

    /// <summary>Whether the ranks have agreed to save and stop, whichever of them asked.</summary>
    public bool IsSavingToStop { get => isSavingToStop; set => isSavingToStop = value; }

    public void RequestCheckpoint() => IsCheckpointRequested = true;

    /// <summary>Returns whether the fit is stopping and must save first.</summary>
    public bool SavesOnStop(CancellationToken cancellationToken) =>
        IsSavingToStop || Read(cancellationToken).HasFlag(ControlRequests.Cancel | ControlRequests.Save);

    /// <summary>Returns this rank's requests to cancel and to save.</summary>
    public ControlRequests Read(CancellationToken cancellationToken)
    {
        // A signal handler requests its checkpoint before it cancels, so they are read in the other order.
        bool isCancelled = cancellationToken.IsCancellationRequested;
        bool saves = IsCheckpointRequested || (isCancelled && IsTerminated());
        return (isCancelled ? ControlRequests.Cancel : ControlRequests.None) | (saves ? ControlRequests.Save : ControlRequests.None);
    }

    /// <summary>Returns the union of all ranks' requests, and consumes this rank's request for a checkpoint. Collective.</summary>
    public ControlRequests AllReduceRequests(IOtherRanks others, ControlRequests local)
    {
        bool saves = local.HasFlag(ControlRequests.Save);
        if (saves) IsCheckpointRequested = false;
        try
        {
            ControlRequests combined = others.AllReduceRequests(local);
            if (combined.HasFlag(ControlRequests.Cancel | ControlRequests.Save)) IsSavingToStop = true;
            return combined;
        }
        catch (SkeinException) when (saves)
        {
            IsCheckpointRequested = true;
            throw;
        }
    }
}
