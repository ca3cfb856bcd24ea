using Skein.Training.Checkpointing;

namespace Skein.Training.Elastic;

/// <summary>One rank's part in a fit for one generation: a network, a learner, or a rank that waits for others.</summary>
internal interface IFit : IAsyncDisposable
{
    /// <summary>The last step in this rank's model, from the start of the run. A snapshot's position may be earlier.</summary>
    long Steps { get; }

    /// <summary>Whether the fit has taken over the state. Until then, the state from which it is to continue still counts.</summary>
    bool HasState { get; }

    /// <summary>Whether ranks hold parts of the state that no other rank has.</summary>
    bool ShardsState { get; }

    /// <summary>The fit's checkpoints; null before it has opened them.</summary>
    TrainingCheckpoints? Checkpoints { get; }

    /// <summary>Saves the state without the data or other ranks; null before the fit has started, or without checkpoints.</summary>
    EmergencyCheckpoint? Emergency { get; }

    /// <summary>Trains to the end. Collective.</summary>
    /// <returns>False if all ranks have paused after the same step, so that the process group can change.</returns>
    /// <exception cref="OperationCanceledException">Any rank was cancelled.</exception>
    Task<bool> RunAsync(Supervision supervision, CancellationToken cancellationToken);

    /// <summary>Returns this rank's state after its last whole step; null if it is partly updated, or wrong.</summary>
    /// <remarks>It copies nothing, so any thread may call it to learn whether the state is whole.</remarks>
    /// <param name="cause">The error that has ended the fit, or null.</param>
    FitSnapshot? Capture(Exception? cause);
}

/// <summary>The parts of a supervised job that a fit works with.</summary>
/// <param name="Control">The requests to cancel, save and pause.</param>
/// <param name="IdleState">Holds the earlier state, and must be released before the first step.</param>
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

/// <summary>A rank's state after a whole step, which stays valid until the fit is disposed.</summary>
/// <param name="Position">The step.</param>
/// <param name="IsFull">Whether it is the state of the whole job, so that this rank can save it alone.</param>
/// <param name="Read">Returns the parts, which the caller disposes.</param>
internal sealed record FitSnapshot(TrainingPosition Position, bool IsFull, Func<IReadOnlyList<StateTensor>> Read)
{
    /// <summary>Returns the <see cref="SurvivingWeights"/>, if they are all that a failure would leave of the job; or null.</summary>
    public Func<IReadOnlyList<StateTensor>>? ReadWeights { get; init; }
}
