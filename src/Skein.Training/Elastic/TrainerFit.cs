using Skein.Training.Checkpointing;
using Skein.Training.Data;

namespace Skein.Training.Elastic;

/// <summary>
/// Adapts a <see cref="Trainer{TBatch}"/> to the <see cref="Supervisor"/>, which runs it with one set of ranks, and captures its state when
/// ranks fail or join.
/// </summary>
/// <param name="trainer">A new trainer.</param>
/// <param name="data">The training samples.</param>
/// <param name="epochs">The number of epochs from the start of the run.</param>
/// <param name="release">Frees the trainer's strategy and model.</param>
internal sealed class TrainerFit<TBatch>(Trainer<TBatch> trainer, Dataset<TBatch> data, int epochs, Func<ValueTask> release) : IFit
{
    private readonly TrainerState core = trainer.Core;
    private GenerationLog? log;

    /// <summary>The report of the whole fit; null until it has finished.</summary>
    public TrainingReport? Report { get; private set; }

    public long Steps => core.Fit?.RewoundFrom ?? core.Position.TotalSteps;

    public bool HasState => core.HasState;

    public bool ShardsState => trainer.Strategy.ShardsParameters;

    public TrainingCheckpoints? Checkpoints => core.Checkpoints.Current;

    public EmergencyCheckpoint? Emergency => core.Checkpoints.Emergency;

    public async Task<bool> RunAsync(Supervision supervision, CancellationToken cancellationToken)
    {
        if (core.Control.IsCheckpointRequested) supervision.Control.RequestCheckpoint();
        core.Control = supervision.Control;
        log = supervision.Log;
        if (log is not null)
        {
            core.Membership = new ElasticCallback(core, log, supervision.Mirror, supervision.IdleState);
            core.Checkpoints.EarlierTotal = log.Saved;
            core.Resume(supervision.State);
        }

        if (await trainer.FitUntilResizeAsync(data, epochs, cancellationToken).ConfigureAwait(false) is not { } report) return false;
        Report = log?.CompleteReport(report) ?? report;
        return true;
    }

    public FitSnapshot? Capture(Exception? cause)
    {
        // The state is corrupt if this rank differs from the majority of the replicas, or if there is no majority.
        if (cause is ReplicaMismatchException { OddRanks: var odd } && (odd.Count == 0 || odd.Contains(trainer.Strategy.Rank))) return null;
        if (cause is not null) core.Salvage(cause);
        bool isConsistent = trainer.Strategy.IsConsistent || core.HasReplica;
        // A corrupt value may have spread to all ranks since the replicas were last compared, so the last verified state is preferred.
        bool isSuspect = cause is not null && !(isConsistent && core.Replicas.IsVerified);
        if (isSuspect && core.Membership is ElasticCallback { Verified: { } verified })
        {
            return new(EmergencyCheckpoint.PositionOf(new([verified.Parts])), IsFull: true, () => verified.Parts);
        }

        if (!isConsistent) return null;
        // The weights alone are a last resort: an in-memory backup or an earlier checkpoint continues the run exactly.
        bool hasNoFallback = log is null && Checkpoints is { StoredStep: null, ResumedFrom: null };
        bool offersWeights = hasNoFallback && trainer.Strategy.Traits.KeepsParametersGathered && core.Replicas.IsVerified;
        return new(core.Position, core.HasReplica, core.Snapshot) { ReadWeights = offersWeights ? ReadWeights : null };

        IReadOnlyList<StateTensor> ReadWeights() => SurvivingWeights.Read(core);
    }

    public ValueTask DisposeAsync()
    {
        log?.Saved = core.Checkpoints.Total;
        core.Fit?.ConsensusModel?.Dispose();
        return release();
    }
}
