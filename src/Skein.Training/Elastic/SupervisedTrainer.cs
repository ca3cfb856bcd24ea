using Skein.Training.Checkpointing;
using Skein.Training.Loop;

namespace Skein.Training.Elastic;

/// <summary>
/// Adapts a trainer's state to the <see cref="Supervisor"/>. The supervisor runs one such fit for each set of ranks. When ranks fail or
/// join, it captures the fit's state, and gives that to the next fit or saves it.
/// </summary>
internal abstract class SupervisedTrainer(TrainerState state) : IFit
{
    // The history of an elastic job; null in any other job.
    private GenerationLog? log;

    // After a failure, an asynchronous fit moves its position back to the first unfinished step, although its model has trained further.
    public long Steps => state.Fit?.RewoundFrom ?? state.Position.TotalSteps;

    public bool HasState => state.HasState;

    public bool ShardsState => state.Strategy.ShardsParameters;

    public TrainingCheckpoints? Checkpoints => state.Checkpoints.Current;

    public EmergencyCheckpoint? Emergency => state.Checkpoints.Emergency;

    public abstract Task<bool> RunAsync(Supervision supervision, CancellationToken cancellationToken);

    /// <summary>
    /// Chooses the state that survives this fit: the live state if it can be trusted, or else the last copy that was verified. "Verified"
    /// means that the ranks' replicas were compared at that step, and were equal; without comparisons, every step counts as verified.
    /// </summary>
    public virtual FitSnapshot? Capture(Exception? cause)
    {
        // 1. The state is corrupt if this rank differs from the majority of the replicas, or if there is no majority.
        if (cause is ReplicaMismatchException { OddRanks: var odd } && (odd.Count == 0 || odd.Contains(state.Strategy.Rank))) return null;
        // 2. With parameter servers, the state must first be fetched from them. It is consistent if no update is half applied.
        if (cause is not null) state.Salvage(cause);
        bool isConsistent = state.Strategy.IsConsistent || state.HasReplica;
        // 3. A corrupt value may have spread to all ranks since the last comparison, so after an error the verified copy is preferred.
        bool isSuspect = cause is not null && !(isConsistent && state.Replicas.IsVerified);
        if (isSuspect && state.Membership is ElasticCallback { Verified: { } verified })
        {
            return new(EmergencyCheckpoint.PositionOf(new([verified.Parts])), IsFull: true, () => verified.Parts);
        }

        if (!isConsistent) return null;
        // 4. Return the live state. Under ZeRO stages 1 and 2, this rank has all weights but only a shard of the optimizer's state. Saving
        //    the weights alone is a last resort, because an in-memory backup or an earlier checkpoint would continue the run exactly.
        bool hasNoFallback = log is null && Checkpoints is { StoredStep: null, ResumedFrom: null };
        bool offersWeights = hasNoFallback && state.Strategy.Traits.KeepsParametersGathered && state.Replicas.IsVerified;
        return new(state.Position, state.HasReplica, state.Snapshot) { ReadWeights = offersWeights ? ReadWeights : null };

        IReadOnlyList<StateTensor> ReadWeights() => SurvivingWeights.Read(state);
    }

    public ValueTask DisposeAsync()
    {
        log?.Saved = state.Checkpoints.Total;
        state.Fit?.ConsensusModel?.Dispose();
        return ReleaseAsync();
    }

    /// <summary>Connects the trainer to the supervisor's requests and, in an elastic job, to its history and backups.</summary>
    protected void Connect(Supervision supervision)
    {
        // The supervisor's control replaces the trainer's, so a pending request must move over.
        if (state.Control.IsCheckpointRequested) supervision.Control.RequestCheckpoint();
        state.Control = supervision.Control;
        log = supervision.Log;
        if (log is null) return;
        state.Membership = new ElasticCallback(state, log, supervision.Mirror, supervision.IdleState);
        state.Checkpoints.EarlierTotal = log.Saved;
    }

    /// <summary>Frees the trainer's strategy.</summary>
    protected abstract ValueTask ReleaseAsync();
}
