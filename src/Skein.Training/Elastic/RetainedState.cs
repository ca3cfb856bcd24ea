using Skein.Training.Checkpointing;

namespace Skein.Training.Elastic;

/// <summary>
/// The training state that one rank of an elastic job retains in host memory across a membership change, like Horovod's elastic
/// <c>State</c>. <see cref="Retain"/> saves it when a generation (a period with one set of ranks) ends, and <see cref="Exchange"/>
/// synchronizes it with the new ranks. Sharded state is recovered from a mirror: a backup in other ranks' memory.
/// </summary>
/// <remarks>
/// The <see cref="Supervisor"/> calls it at each membership change:
/// <list type="number">
/// <item><see cref="Retain"/> copies this rank's part of the ending fit's state. After a failure with a mirror, it copies nothing, because
/// the mirror already has a consistent state.</item>
/// <item>The ranks rendezvous, and form a new process group.</item>
/// <item><see cref="Exchange"/> builds the job's full state from the survivors' copies or from the mirror. The next fit starts from the
/// result, <see cref="Exchanged"/>.</item>
/// </list>
/// </remarks>
/// <param name="redundancy">The settings of the mirror; null for one backup if the state is sharded, and otherwise none.</param>
/// <param name="idleState">Receives the state whenever this rank has all of it, so that it can be saved at any moment.</param>
internal sealed class RetainedState(Redundancy? redundancy, IdleState idleState) : IAsyncDisposable
{
    // This rank's copy of the latest state, which it offers in the next exchange; null if it has none.
    private LiveState? live;

    /// <summary>Backs up sharded state in other ranks' memory; null without redundancy.</summary>
    public StateMirror? Mirror { get; private set; } = redundancy is { Losses: > 0 } ? new(redundancy) : null;

    /// <summary>Writes the state as a checkpoint from this rank alone; null until this rank knows the job's checkpoint settings.</summary>
    public EmergencyCheckpoint? Emergency { get; set; }

    /// <summary>The job's state at the start of the generation; null if there is none.</summary>
    public TrainingState? Exchanged { get; private set; }

    /// <summary>
    /// The step of <see cref="Exchanged"/>. It is stored separately, because a mirror frees those tensors after the first step.
    /// </summary>
    public long? ExchangedStep { get; private set; }

    /// <summary>Copies a fit's state, so that the fit can be disposed.</summary>
    /// <param name="snapshot">The state; null to rely on the mirror.</param>
    /// <param name="ranks">The number of ranks that together hold the full state; null if some are lost.</param>
    public void Retain(FitSnapshot? snapshot, int? ranks)
    {
        idleState.Release();
        Exchanged = null;
        ExchangedStep = null;
        live?.Dispose();
        StateTensor[] parts = [.. snapshot?.Read().Select(part => part with { Owner = idleState.Rank }) ?? []];
        live = snapshot is null ? null : LiveState.CopyFrom(parts, snapshot.Position.TotalSteps, ranks);
        if (snapshot is { IsFull: true } && Mirror is null) HoldAsIdle(new TrainingState([live!.Parts]));
    }

    /// <summary>Gives every rank of a new generation the survivors' latest state. Collective.</summary>
    /// <param name="group">The new generation's process group.</param>
    /// <param name="checkpointOptions">The checkpoint options with which a rank that has not trained yet would save; or null.</param>
    public void Exchange(ProcessGroup group, CheckpointOptions? checkpointOptions)
    {
        Emergency = EmergencyCheckpoint.Broadcast(group, Emergency, checkpointOptions);
        // A new rank has no strategy yet that would tell it to mirror by default.
        if (redundancy is null)
        {
            bool noRankMirrors = ValueCollectives.AllTrue(group, Mirror is null);
            if (!noRankMirrors) Mirror ??= new StateMirror(new Redundancy(1));
        }

        if (Mirror is null) ExchangeReplicas(group);
        else RecoverFromMirror(group, Mirror);
        ExchangedStep = Exchanged is null ? null : EmergencyCheckpoint.PositionOf(Exchanged).TotalSteps;
        Mirror?.ConfirmRecovery(group);
    }

    /// <summary>Starts the default backup of a sharded state, if there is no mirror yet. Collective.</summary>
    public Task MirrorByDefaultAsync(ProcessGroup group)
    {
        if (redundancy is not null || Mirror is not null) return Task.CompletedTask;
        Mirror = new StateMirror(new Redundancy(1));
        return Mirror.StartGenerationAsync(group);
    }

    public async ValueTask DisposeAsync()
    {
        Retain(null, null);
        if (Mirror is not null) await Mirror.DisposeAsync().ConfigureAwait(false);
    }

    /// <summary>Without a mirror: copies the state of the most advanced survivors to all ranks. Collective.</summary>
    private void ExchangeReplicas(ProcessGroup group)
    {
        IReadOnlyList<StateTensor> earlier = live?.Parts ?? [];
        Exchanged = SurvivingState.Exchange(group, earlier, live?.Step ?? -1);
        if (Exchanged is null) return;
        HoldAsIdle(Exchanged);

        // A new rank keeps the state too, because all the others may be lost before it has trained.
        live = new([.. Exchanged.InMemory], EmergencyCheckpoint.PositionOf(Exchanged).TotalSteps, null);
        StateMemory.Release(earlier, live.Parts);
    }

    private void RecoverFromMirror(ProcessGroup group, StateMirror mirror)
    {
        // The mirror frees the state that it held before, and becomes the owner of the copied tensors.
        idleState.Release();
        Exchanged = mirror.Recover(group, live);
        live = null;
        if (Exchanged is not null) HoldAsIdle(Exchanged);
    }

    /// <summary>Hands over a full state, so that a checkpoint can be written from it if the job is stopped before the next fit.</summary>
    private void HoldAsIdle(TrainingState state)
    {
        TrainingPosition position = EmergencyCheckpoint.PositionOf(state);
        idleState.Hold(position.TotalSteps > 0 ? Emergency : null, position, () => state);
    }
}
