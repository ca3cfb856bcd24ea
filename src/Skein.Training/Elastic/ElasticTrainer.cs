using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Training.Checkpointing;
using Skein.Training.Data;

namespace Skein.Training.Elastic;

/// <summary>
/// A trainer that continues when ranks fail or join. After each membership change, the ranks form a new process group (a generation),
/// create a new trainer, and resume from the surviving ranks' state after the last completed step.
/// </summary>
/// <remarks>
/// For programs under <c>skein launch --elastic LEAST:MOST</c>. State that only the failed rank held, as with
/// <see cref="ShardedDataParallel"/>, is recovered from <see cref="Redundancy"/> or else from the last checkpoint; with neither, training
/// fails and names the missing state. If the trainers have checkpoint options and too few ranks remain, or the storage or the factory
/// fails, the survivors save their state before the error is thrown. One call at a time.
/// <para>
/// It takes one factory of trainers, because after a membership change every rank needs a new strategy, and a new model since the old one
/// may be sharded. The optimizer, scheduler, validation and callbacks all belong to one model instance, so an elastic <c>Trainer</c> would
/// need five factories instead of one. Both classes can take an optimizer factory, because the optimizer is created after sharding.
/// </para>
/// </remarks>
/// <typeparam name="TBatch">What the trainer's loss gets.</typeparam>
public sealed class ElasticTrainer<TBatch> : IAsyncDisposable
{
    private readonly Func<ProcessGroup, Task<Trainer<TBatch>>> create;
    private readonly ProcessGroupOptions? options;
    private GenerationLog? log;
    private StateMirror? mirror;
    private ProcessGroup? group;
    private Task leaving = Task.CompletedTask;
    private LiveState? learned;
    private EmergencyCheckpoint? emergency;
    private CheckpointOptions? ofLauncher;
    private volatile bool isCheckpointRequested;
    private volatile bool isSavingToStop;
    private bool hasStopped;

    /// <summary>
    /// Creates an elastic trainer. The factory is called to build a new trainer at the start, and whenever ranks fail or join.
    /// </summary>
    /// <param name="create">
    /// Makes a trainer, with a new model and a strategy over the given group, in each generation. The group is disposed when the next one
    /// is formed, after the trainer's strategy.
    /// </param>
    /// <param name="options">How to join; null: as the environment says.</param>
    public ElasticTrainer(Func<ProcessGroup, Trainer<TBatch>> create, ProcessGroupOptions? options = null)
        : this(group => Task.FromResult(create(group)), options) => ArgumentNullException.ThrowIfNull(create);

    /// <inheritdoc cref="ElasticTrainer{TBatch}(Func{ProcessGroup, Trainer{TBatch}}, ProcessGroupOptions)"/>
    public ElasticTrainer(Func<ProcessGroup, Task<Trainer<TBatch>>> create, ProcessGroupOptions? options = null)
    {
        ArgumentNullException.ThrowIfNull(create);
        this.create = create;
        this.options = options;
    }

    /// <summary>The trainer for the current set of ranks, replaced when ranks fail or join; null before the first fit.</summary>
    public Trainer<TBatch>? Trainer { get; private set; }

    /// <summary>
    /// Settings for backing up each rank's state in other ranks' memory, for strategies that shard the state. After a failure, training
    /// resumes from the last backed-up step. Null (the default) means <c>new Redundancy(1)</c> if the strategy divides the model or its
    /// optimizer state, and otherwise <see cref="Redundancy.None"/>.
    /// </summary>
    public Redundancy? Redundancy { get; init; }

    /// <summary>Called on rank 0 whenever a new set of ranks (a generation) starts training.</summary>
    public Action<TrainingGeneration>? GenerationBegan { get; init; }

    /// <summary>
    /// A callback that frees whatever else the trainer factory created, such as the model. It runs when a generation (a period with a fixed
    /// set of ranks) ends, after the trainer's strategy is disposed and before its process group is.
    /// </summary>
    public Func<Trainer<TBatch>, ValueTask>? Released { get; init; }

    /// <summary>
    /// Statistics of the rank failures and joins so far, such as repeated steps and recovery times; the same on all ranks.
    /// </summary>
    public ElasticReport Report => log?.Report ?? new ElasticReport([]);

    /// <summary>The state between two generations, for a caller that must save while the factory blocks.</summary>
    internal RestingState Resting { get; init; } = new();

    // Otherwise this rank has only its share, until the next generation has combined all.
    private bool HoldsWholeState => mirror is null && Trainer is { Strategy.DividesParameters: false };

    private EmergencyCheckpoint? Emergency => Trainer?.Core.Checkpoints.Emergency ?? emergency;

    /// <summary>
    /// Trains for <paramref name="epochs"/> epochs in total, continuing through rank failures and joins. Every rank calls it once; a
    /// restarted or late rank joins at the other ranks' current step.
    /// </summary>
    /// <param name="trainingData">The same on every rank.</param>
    /// <param name="epochs">Passes over them, from the beginning, 1 or more.</param>
    /// <param name="ended">
    /// Final work, such as an evaluation or writing results. It is repeated if a rank fails before all have finished it, and must take
    /// less than the job's timeout. May be null.
    /// </param>
    /// <param name="cancellationToken">Ends the fit on all ranks.</param>
    /// <returns>The report of the whole fit.</returns>
    /// <exception cref="TrainingCanceledException">
    /// A rank's token was cancelled. After <see cref="RequestCheckpoint"/> the survivors have saved, even if they were too few to train.
    /// </exception>
    /// <exception cref="CollectiveTimeoutException">There were too few ranks for longer than the job's timeout.</exception>
    /// <exception cref="PeerLostException">
    /// A rank failed while this rank's parameters were being updated, so this process must be restarted too.
    /// </exception>
    /// <exception cref="InvalidDataException">
    /// A lost rank had parts of the model or the optimizer's state that no other has, or more ranks were lost at once than
    /// <see cref="Redundancy"/> is for, and there is no checkpoint.
    /// </exception>
    public async Task<TrainingReport> FitAsync(
        Dataset<TBatch> trainingData, int epochs, Func<TrainingReport, Task>? ended = null, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(trainingData);
        ArgumentOutOfRangeException.ThrowIfLessThan(epochs, 1);
        return await FitAsync(() => (trainingData, epochs), ended, cancellationToken).ConfigureAwait(false);
    }

    /// <summary>Trains on data that the trainer's factory loads for each generation.</summary>
    internal Task<TrainingReport> FitAsync(
        Func<(Dataset<TBatch> Data, int Epochs)> loaded, Func<TrainingReport, Task>? ended, CancellationToken cancellationToken) =>
        LauncherCheckpoints.AreRequested
            ? LauncherCheckpoints.RunAsync(
                token => TrainAsync(loaded, ended, token), RequestCheckpoint, () => group?.Rank == 0, cancellationToken)
            : TrainAsync(loaded, ended, cancellationToken);

    /// <summary>
    /// Requests a checkpoint, like <see cref="Trainer{TBatch}.RequestCheckpoint"/>. It can be called from any thread, even while the ranks
    /// are regrouping after a failure or join.
    /// </summary>
    public void RequestCheckpoint()
    {
        if (Trainer is { } trainer) trainer.RequestCheckpoint();
        else isCheckpointRequested = true;
    }

    /// <summary>Leaves the job.</summary>
    public async ValueTask DisposeAsync()
    {
        Resting.Release();
        await ReleaseAsync().ConfigureAwait(false);
        if (mirror is not null) await mirror.DisposeAsync().ConfigureAwait(false);
        if (group is not null) await group.DisposeAsync().ConfigureAwait(false);
        await leaving.ConfigureAwait(false);
        Keep(null);
    }

    private async Task<TrainingReport> TrainAsync(
        Func<(Dataset<TBatch> Data, int Epochs)> loaded, Func<TrainingReport, Task>? ended, CancellationToken cancellationToken)
    {
        try
        {
            return await RunGenerationsAsync(loaded, ended, cancellationToken).ConfigureAwait(false);
        }
        catch (Exception error) when (error is not OperationCanceledException)
        {
            await SaveAfterFailureAsync(error).ConfigureAwait(false);
            throw;
        }
    }

    private async Task SaveAfterFailureAsync(Exception error)
    {
        if (Emergency is not { } checkpoint) return;
        // A lost peer ends this rank only in the middle of an update, and the job continues without it.
        bool isSound = RestingState.IsSoundAfter(error) && error is not PeerLostException;
        if (!Resting.IsHeld && isSound && HoldsWholeState) Remember(null);
        if (Resting.IsHeld || !isSound)
        {
            Resting.SaveAfterFailure();
            return;
        }

        if (await SaveWithSurvivorsAsync(error).ConfigureAwait(false) is { } step) RestingState.Report(checkpoint.Options, step);
        else checkpoint.Options.Warn($"{RestingState.FailurePrefix}, and this rank could not save it: resume from the latest checkpoint");
    }

    /// <summary>Combines divided state after a vain wait for replacements, which all survivors give up at the same time.</summary>
    private async Task<long?> SaveWithSurvivorsAsync(Exception error)
    {
        if (error is not RendezvousException { InnerException: CollectiveTimeoutException }) return null;
        isSavingToStop = true;
        try
        {
            await RegroupAsync(null, CancellationToken.None).ConfigureAwait(false);
            return null;
        }
        catch (TrainingCanceledException stop)
        {
            return stop.SavedStep;
        }
        catch (Exception second) when (second is SkeinException or InvalidDataException)
        {
            // The first error is the one to report.
            return null;
        }
    }

    private async Task<TrainingReport> RunGenerationsAsync(
        Func<(Dataset<TBatch> Data, int Epochs)> loaded, Func<TrainingReport, Task>? ended, CancellationToken cancellationToken)
    {
        SkeinException? interruption = null;
        TrainingReport? report = null;
        while (true)
        {
            try
            {
                await RegroupAsync(interruption, cancellationToken).ConfigureAwait(false);
                (Dataset<TBatch> data, int epochs) = loaded();
                if (await Trainer!.FitUntilResizeAsync(data, epochs, cancellationToken).ConfigureAwait(false) is not { } completed)
                {
                    interruption = null;
                    Keep(LiveState.Of(Trainer.Core.Snapshot(), Trainer.Position.TotalSteps, group!.WorldSize));
                    continue;
                }

                report = log!.Completed(completed, report);
                if (ended is null) return report;
                await ended(report).ConfigureAwait(false);
                // A rank that left now could not repeat the final work if another failed before writing its results.
                await group!.BarrierAsync();
                return report;
            }
            catch (SkeinException error) when (error is PeerLostException or ReplicaMismatchException)
            {
                interruption = error;
                // Once restarted, this process takes the other ranks' state.
                if (!Remember(error)) throw;
            }
            catch (OperationCanceledException error) when (error is not TrainingCanceledException { SavedStep: not null }
                && !hasStopped && Emergency is not null && MustSave(cancellationToken))
            {
                // A rank failed during the save, or the cancellation hit code that cannot save: the survivors do it from memory.
                interruption = null;
                if (!Remember(null)) throw;
            }
        }
    }

    /// <summary>Forms the next generation with all ranks, and makes what trains in it.</summary>
    private async Task RegroupAsync(SkeinException? interruption, CancellationToken cancellationToken)
    {
        // The failed group ends when its successor is there, so that no rank takes this one for lost as well.
        ProcessGroup next;
        using CancellationTokenSource givingUp = new(), stopping = new();
        if (MustSave(cancellationToken)) await stopping.CancelAsync().ConfigureAwait(false);
        // A rank that has to save needs the other survivors, but must not wait for replacements.
        using CancellationTokenRegistration cancelled =
            cancellationToken.Register(() => (MustSave(cancellationToken) ? stopping : givingUp).Cancel());
        try
        {
            ProcessGroupOptions joining = (options ?? LauncherEnvironment.Read()) with { AcceptFewerRanks = stopping.Token };
            next = await Resting.SaveWhileWaitingAsync(ProcessGroup.InitializeAsync(joining, givingUp.Token)).ConfigureAwait(false);
        }
        catch (SkeinException error) when (interruption is not null)
        {
            throw new RendezvousException($"{error.Message} Training was interrupted by: {interruption.Message}", error);
        }

        await ReleaseAsync().ConfigureAwait(false);
        if (mirror is not null) await mirror.LeaveAsync().ConfigureAwait(false);
        // Some who are gone may still be waited for: nobody who is left has to.
        if (group is not null) leaving = Task.WhenAll(leaving, group.DisposeAsync().AsTask());
        group = next;
        log ??= new GenerationLog(GenerationBegan);
        if (Redundancy is { Losses: > 0 }) mirror ??= new StateMirror(Redundancy);
        TrainingState? memory = await TrainingThread.Run($"skein-meet-{group.Rank}", () =>
        {
            log.Meet(group, interruption?.Message);
            Resting.Rank = group.Rank;
            // A newcomer has no strategy yet that would tell it to mirror by default.
            bool othersMirror = Redundancy is null && !Agreement.All(group, mirror is null);
            if (othersMirror) mirror ??= new StateMirror(new Redundancy(1));
            // The mirror frees what it held before.
            if (mirror is not null) Resting.Release();
            TrainingState? state = mirror is null
                ? SurvivingState.Exchange(group, learned?.Parts ?? [], learned?.Step ?? -1)
                : mirror.Recover(group, learned);
            // Its tensors are the mirror's now.
            if (mirror is not null) learned = null;
            if (state is not null) Rest(state);
            return Agreement.All(group, !stopping.IsCancellationRequested) ? state : throw SaveAndStop(state, cancellationToken);
        }).ConfigureAwait(false);
        if (mirror is not null) await mirror.MeetAsync(group).ConfigureAwait(false);

        Trainer = await create(group).ConfigureAwait(false);
        if (Redundancy is null && mirror is null && Trainer.Strategy.DividesParameters)
        {
            mirror = new StateMirror(new Redundancy(1));
            await mirror.MeetAsync(group).ConfigureAwait(false);
        }

        TrainerState core = Trainer.Core;
        core.Membership = new ElasticCallback(core, log, mirror, Resting);
        core.Checkpoints.Earlier = log.Saved;
        core.Checkpoints.Options ??= ofLauncher ??= LauncherCheckpoints.ForNextTrainer();
        if (isCheckpointRequested) Trainer.RequestCheckpoint();
        isCheckpointRequested = false;
        core.Resume(memory);
    }

    private bool MustSave(CancellationToken cancellationToken) => group is not null
        && (isSavingToStop || Trainer is { Core.Checkpoints.IsSavingToStop: true }
            || (cancellationToken.IsCancellationRequested && (isCheckpointRequested || Trainer is { Core.Checkpoints.IsRequested: true })));

    /// <summary>Lets one survivor write the combined state, since the ranks may be too few for a trainer. Collective.</summary>
    private TrainingCanceledException SaveAndStop(TrainingState? state, CancellationToken cancellationToken)
    {
        isSavingToStop = true;
        ProcessGroup ranks = group!;
        int writer = Array.IndexOf(ranks.GatherObjects(emergency is not null), true);
        long? step = ranks.GatherObjects(ranks.Rank == writer && state is not null ? emergency!.Write(state) : null).Max();
        hasStopped = true;
        using var none = new SingleProcess();
        var tally = new FitTally(none, isSum: false);
        if (state is not null) tally.Restore(state);
        TrainingPosition position = state is null ? default : EmergencyCheckpoint.PositionOf(state);
        return new TrainingCanceledException(
            $"training was cancelled after step {position.TotalSteps}",
            tally.Report(position.TotalSteps, position.Epoch) with { End = FitEnd.Cancellation }, step, cancellationToken);
    }

    private async Task ReleaseAsync()
    {
        if (Trainer is not { } trainer) return;
        // Before the trainer is gone, because a signal handler may look at both.
        CheckpointCallback checkpoints = trainer.Core.Checkpoints;
        if (checkpoints.IsRequested) isCheckpointRequested = true;
        if (checkpoints.IsSavingToStop) isSavingToStop = true;
        (Trainer, emergency) = (null, checkpoints.Emergency ?? emergency);
        log!.Saved = checkpoints.Total;
        trainer.Core.Fit?.CommonModel?.Dispose();
        await trainer.Strategy.DisposeAsync().ConfigureAwait(false);
        if (Released is not null) await Released(trainer).ConfigureAwait(false);
    }

    /// <summary>Keeps what this rank has learned for the next generation.</summary>
    /// <returns>False if it has changed since its last whole step, or is wrong.</returns>
    private bool Remember(SkeinException? interruption)
    {
        // Of a training that had not begun again, what it was to go on from still counts.
        if (Trainer?.Core is not { HasState: true } trainer) return true;
        if (interruption is ReplicaMismatchException { OddRanks: var odd } && (odd.Count == 0 || odd.Contains(group!.Rank))) return false;
        if (mirror is not null) Keep(null);
        // What has come of wrong values since the last comparison would be in all ranks' by now.
        else if (trainer.Membership is ElasticCallback { Verified: { } verified }) Keep(verified);
        else if (trainer.Strategy.IsConsistent) Keep(LiveState.Of(trainer.Snapshot(), trainer.Position.TotalSteps));
        else return false;
        return true;
    }

    private void Keep(LiveState? state)
    {
        Resting.Release();
        learned?.Dispose();
        learned = state;
        if (state is not null && HoldsWholeState) Rest(new TrainingState([state.Parts]));
    }

    private void Rest(TrainingState state) => Resting.Hold(Emergency, EmergencyCheckpoint.PositionOf(state), () => state);
}
