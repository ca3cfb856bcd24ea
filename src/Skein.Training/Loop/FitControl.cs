using Skein.Training.Strategies;

namespace Skein.Training.Loop;

/// <summary>
/// Collects this rank's requests to cancel a fit, save a checkpoint or pause for new ranks, and all-reduces them with those of the other
/// ranks. Requests may come from any thread.
/// </summary>
/// <remarks>
/// A signal handler or the program calls <see cref="RequestCheckpoint"/>, or cancels the fit's token. The training loop polls
/// <see cref="Read"/> before each step. If any rank has a request, all ranks call <see cref="AllReduceRequests"/> after that step, and act
/// on the result together.
/// <para>The other properties describe a stop that is under way. They are shared by the trainer, the <see cref="StopDeadline"/> that limits
/// the wait for other ranks, and the <em>supervisor</em>, which runs the fits of an elastic or launched job and decides on its last
/// checkpoint. A supervisor's instance outlives the fits, so that no request is lost between two of them.</para>
/// </remarks>
internal sealed class FitControl
{
    private volatile bool isCheckpointRequested;
    private volatile bool isSavingToStop;

    /// <summary>
    /// For a nested fit, such as a cross-validation fold, the control of the enclosing job, which holds the checkpoint request; null for
    /// the job's main fit.
    /// </summary>
    public FitControl? Parent { get; init; }

    /// <summary>Returns whether the cancellation must save a checkpoint first, as a job's does, and one by Ctrl-C or SIGTERM.</summary>
    public Func<bool> IsTerminated { get; init; } = static () => false;

    /// <summary>The time that such a cancellation may take to save; null if only a launcher limits it.</summary>
    public TimeSpan? Grace { get; init; }

    /// <summary>Returns this rank's request to pause so that new ranks can join, which may include a save; or no request.</summary>
    public Func<ControlRequests> ReadPause { get; set; } = static () => ControlRequests.None;

    /// <summary>
    /// Aborts this rank's waits for other ranks, with a reason. It is the <see cref="IOtherRanks.Abandon"/> of the latest fit that has
    /// checkpoints; null before such a fit.
    /// </summary>
    public Action<string>? Abandon { get; set; }

    /// <summary>Aborts this rank's waits for samples that other workers hold, with a reason.</summary>
    public Action<string>? AbandonData { get; set; }

    /// <summary>
    /// Whether the ranks train asynchronously. The launcher may then stop a rank because of a failure that the rank has not noticed.
    /// </summary>
    public bool IsAsynchronous { get; set; }

    /// <summary>Whether a rank was already lost when the request to stop came, as when a launcher ends a failed job.</summary>
    public bool HasFailedBeforeStop { get; set; }

    /// <summary>Whether this rank has left a job that continues without it, so that it has nothing to save or lose.</summary>
    public bool HasLeftJob { get; set; }

    /// <summary>Whether a supervisor saves the last checkpoint. Otherwise the trainer saves it.</summary>
    public bool IsSupervised { get; set; }

    /// <summary>Whether the supervisor holds the finished fit's state, which it can save without the other ranks.</summary>
    public bool IsStateHeld { get; set; }

    /// <summary>Whether a request for a checkpoint is outstanding.</summary>
    public bool IsCheckpointRequested
    {
        get => (Parent ?? this).isCheckpointRequested;
        set => (Parent ?? this).isCheckpointRequested = value;
    }

    /// <summary>Whether all ranks are saving a checkpoint in order to stop, at the request of any rank.</summary>
    public bool IsSavingToStop { get => isSavingToStop; set => isSavingToStop = value; }

    public void RequestCheckpoint() => IsCheckpointRequested = true;

    /// <summary>Returns this rank's requests to cancel and to save.</summary>
    public ControlRequests Read(CancellationToken cancellationToken)
    {
        // A signal handler requests a checkpoint before it cancels. Reading in the opposite order cannot miss that request.
        bool isCancelled = cancellationToken.IsCancellationRequested;
        bool saves = IsCheckpointRequested || (isCancelled && IsTerminated());
        return (isCancelled ? ControlRequests.Cancel : ControlRequests.None) | (saves ? ControlRequests.Save : ControlRequests.None);
    }

    /// <summary>Returns whether the fit is stopping and must save first.</summary>
    public bool SavesOnStop(CancellationToken cancellationToken) =>
        IsSavingToStop || Read(cancellationToken).HasFlag(ControlRequests.Cancel | ControlRequests.Save);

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
            // If a rank has failed, the request must survive for the save that follows the failure.
            IsCheckpointRequested = true;
            throw;
        }
    }
}
