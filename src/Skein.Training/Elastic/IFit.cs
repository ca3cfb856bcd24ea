using Skein.Training.Checkpointing;
using Skein.Training.Loop;

namespace Skein.Training.Elastic;

/// <summary>
/// One rank's training run (a "fit") during one generation (a period with one set of ranks), as the <see cref="Supervisor"/> sees it. The
/// supervisor calls <see cref="RunAsync"/>, and after a failure or a pause <see cref="Capture"/>, to carry the state into the next
/// generation's fit. The rank may train a neural network or another kind of model, or only wait for other ranks.
/// </summary>
internal interface IFit : IAsyncDisposable
{
    /// <summary>The last step in this rank's model, from the start of the run. A snapshot's position may be earlier.</summary>
    long Steps { get; }

    /// <summary>
    /// Whether the fit has loaded the training state. Until then, the state that it is to continue from is still the valid one.
    /// </summary>
    bool HasState { get; }

    /// <summary>Whether the state is sharded, so that ranks hold parts of it that no other rank has.</summary>
    bool ShardsState { get; }

    /// <summary>The fit's checkpoints; null before it has opened them.</summary>
    TrainingCheckpoints? Checkpoints { get; }

    /// <summary>Saves the state without the data or other ranks; null before the fit has started, or without checkpoints.</summary>
    EmergencyCheckpoint? Emergency { get; }

    /// <summary>Trains to the end. Collective.</summary>
    /// <returns>False if all ranks have paused after the same step, so that the process group can change.</returns>
    /// <exception cref="OperationCanceledException">Any rank was cancelled.</exception>
    Task<bool> RunAsync(Supervision supervision, CancellationToken cancellationToken);

    /// <summary>Returns this rank's state after its last completed step; null if the state is partly updated, or corrupt.</summary>
    /// <remarks>It copies nothing, so any thread may call it to learn whether the state can be saved.</remarks>
    /// <param name="cause">The error that has ended the fit, or null.</param>
    FitSnapshot? Capture(Exception? cause);
}

/// <summary>The objects that a <see cref="Supervisor"/> passes to a fit.</summary>
/// <param name="Control">The requests to cancel, save and pause.</param>
/// <param name="IdleState">Holds the previous generation's state for a last save, and must be released before the first step.</param>
internal sealed record Supervision(FitControl Control, IdleState IdleState)
{
    /// <summary>The generations of an elastic job; null in any other.</summary>
    public GenerationLog? Log { get; init; }

    /// <summary>The survivors' state, from which the fit continues; null if there is none.</summary>
    public TrainingState? State { get; init; }

    /// <summary>Backs up the state in other ranks' memory; or null.</summary>
    public StateMirror? Mirror { get; init; }

    /// <summary>Tells the launchers that the job's latest state does not survive with this rank.</summary>
    public required Func<Task> ReportStaleStateAsync { get; init; }

    /// <inheritdoc cref="Supervisor.HoldFinishedFit"/>
    public required Action HoldFinishedFit { get; init; }
}

/// <summary>A rank's state after a completed step, which stays valid until the fit is disposed.</summary>
/// <param name="Position">The training progress.</param>
/// <param name="IsFull">Whether this is the job's full state instead of a shard, so that this rank can save it alone.</param>
/// <param name="Read">Returns the state tensors, which the caller disposes.</param>
internal sealed record FitSnapshot(TrainingPosition Position, bool IsFull, Func<IReadOnlyList<StateTensor>> Read)
{
    /// <summary>Returns the weights without the sharded optimizer state, if nothing else would survive a failure; or null.</summary>
    public Func<IReadOnlyList<StateTensor>>? ReadWeights { get; init; }
}
