using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Data;

namespace Skein.Training.Elastic;

/// <summary>
/// Trains on when ranks are lost, and with others when these come. All ranks then form the job's next generation, and each makes a model,
/// an optimizer and a strategy for it; these take over what the ranks have learned, and go on after their last whole step. So the result is
/// that of a training whose ranks were exchanged between two steps.
/// </summary>
/// <remarks>
/// For programs under <c>skein launch --elastic LEAST:MOST</c>. Where the lost rank had parts that nobody else has, as with
/// <see cref="ShardedDataParallel"/>, they come from <see cref="Redundancy"/>; else all go back to the last checkpoint, if the trainer
/// makes any; without, the training ends with an error that names them. One call at a time.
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
    private volatile bool isCheckpointAsked;

    /// <summary>A trainer of models that <paramref name="create"/> makes.</summary>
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

    /// <summary>The trainer of the present generation, with what has been learned; null before the first fit.</summary>
    public Trainer<TBatch>? Trainer { get; private set; }

    /// <summary>
    /// Keeps each rank's state in other ranks' memory too, for strategies that divide it. The training then goes on from the last step that
    /// was mirrored, whenever in a step the loss comes. Null: only what survivors have counts.
    /// </summary>
    public Redundancy? Redundancy { get; init; }

    /// <summary>Told on rank 0 of each generation, when that begins to train.</summary>
    public Action<TrainingGeneration>? GenerationBegan { get; init; }

    /// <summary>
    /// Frees what was made beside a trainer, such as its model, when its generation has ended: after the strategy, before the group.
    /// </summary>
    public Func<Trainer<TBatch>, ValueTask>? Released { get; init; }

    /// <summary>The cost of coming and going ranks so far; the same on all ranks.</summary>
    public ElasticReport Report => log?.Report ?? new ElasticReport([]);

    /// <summary>
    /// Trains until the data have been gone through <paramref name="epochs"/> times, by whichever ranks. Every rank makes this one call;
    /// one that is started again, or comes later, comes in where the others are.
    /// </summary>
    /// <param name="trainingData">The same on every rank.</param>
    /// <param name="epochs">Passes over them, from the beginning, 1 or more.</param>
    /// <param name="ended">
    /// What all ranks do together afterwards, such as an evaluation, or rank 0 by itself, such as writing the results; done again where a
    /// rank is lost before all have done it, within the job's timeout. Null: nothing.
    /// </param>
    /// <param name="cancellationToken">Ends the fit on all ranks.</param>
    /// <returns>What was done, on any rank.</returns>
    /// <exception cref="CollectiveTimeoutException">For the job's timeout there were too few ranks to go on.</exception>
    /// <exception cref="PeerLostException">
    /// The loss came while this rank's parameters were changing: it has to be started again itself.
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
        SkeinException? interruption = null;
        while (true)
        {
            try
            {
                await MeetAsync(interruption, cancellationToken).ConfigureAwait(false);
                TrainingReport report = await Trainer!.FitAsync(trainingData, epochs, cancellationToken).ConfigureAwait(false);
                if (ended is null) return report;
                await ended(report).ConfigureAwait(false);
                // Who left now could not do it again if one is lost who has not written its results yet.
                await group!.BarrierAsync();
                return report;
            }
            catch (SkeinException error) when (error is PeerLostException or RanksHaveComeException or ReplicaMismatchException)
            {
                interruption = error;
                // Started again, this process takes over what others have.
                if (!Remember(error)) throw;
            }
        }
    }

    /// <summary>
    /// Asks for a checkpoint as <see cref="Trainer{TBatch}.RequestCheckpoint"/> does, also between two generations; from any thread.
    /// </summary>
    public void RequestCheckpoint()
    {
        if (Trainer is { } trainer) trainer.RequestCheckpoint();
        else isCheckpointAsked = true;
    }

    /// <summary>Leaves the job.</summary>
    public async ValueTask DisposeAsync()
    {
        await ReleaseAsync().ConfigureAwait(false);
        if (mirror is not null) await mirror.DisposeAsync().ConfigureAwait(false);
        if (group is not null) await group.DisposeAsync().ConfigureAwait(false);
        await leaving.ConfigureAwait(false);
        Keep(null);
    }

    /// <summary>Forms the next generation with all ranks, and makes what trains in it.</summary>
    private async Task MeetAsync(SkeinException? interruption, CancellationToken cancellationToken)
    {
        // The failed group ends when its successor is there, so that no rank takes this one for lost as well.
        ProcessGroup next;
        using var givingUp = new CancellationTokenSource();
        // Who is to save before it ends needs the others for that.
        using CancellationTokenRegistration cancelled = cancellationToken.Register(() =>
        {
            if (group is null || !(isCheckpointAsked || Trainer is { IsCheckpointAsked: true })) givingUp.Cancel();
        });
        try
        {
            next = await ProcessGroup.InitializeAsync(options, givingUp.Token).ConfigureAwait(false);
        }
        catch (SkeinException error) when (interruption is not null)
        {
            throw new RendezvousException($"{error.Message} The training had been broken off: {interruption.Message}", error);
        }

        await ReleaseAsync().ConfigureAwait(false);
        if (mirror is not null) await mirror.LeaveAsync().ConfigureAwait(false);
        // Some who are gone may still be waited for: nobody who is left has to.
        if (group is not null) leaving = Task.WhenAll(leaving, group.DisposeAsync().AsTask());
        group = next;
        log ??= new GenerationLog(GenerationBegan);
        if (Redundancy is not null) mirror ??= new StateMirror(Redundancy);
        TrainingState? memory = await TrainingThread.Run($"skein-meet-{group.Rank}", () =>
        {
            log.Meet(group, interruption is RanksHaveComeException ? null : interruption?.Message);
            return mirror is null
                ? SurvivingState.Exchange(group, learned?.Parts ?? [], learned?.Step ?? -1)
                : mirror.Recover(group, learned);
        }).ConfigureAwait(false);
        if (mirror is not null)
        {
            // Its tensors are the mirror's now.
            learned = null;
            await mirror.MeetAsync(group).ConfigureAwait(false);
        }

        Trainer = await create(group).ConfigureAwait(false);
        (Trainer.Mirror, Trainer.Generation, Trainer.SavedBefore) = (mirror, log, log.Saved);
        if (isCheckpointAsked) Trainer.RequestCheckpoint();
        isCheckpointAsked = false;
        Trainer.GoOn(memory);
    }

    private async Task ReleaseAsync()
    {
        if (Trainer is not { } trainer) return;
        Trainer = null;
        log!.Saved = trainer.Saved;
        trainer.ForgetBest();
        if (trainer.IsCheckpointAsked) isCheckpointAsked = true;
        await trainer.Strategy.DisposeAsync().ConfigureAwait(false);
        if (Released is not null) await Released(trainer).ConfigureAwait(false);
    }

    /// <summary>Keeps what this rank has learned for the next generation.</summary>
    /// <returns>False if it has changed since its last whole step, or is wrong.</returns>
    private bool Remember(SkeinException interruption)
    {
        // Of a training that had not begun again, what it was to go on from still counts.
        if (Trainer is not { HasState: true } trainer) return true;
        if (interruption is ReplicaMismatchException { OddRanks: var odd } && (odd.Count == 0 || odd.Contains(group!.Rank))) return false;
        if (interruption is RanksHaveComeException) Keep(LiveState.Of(trainer.Memory(), trainer.Position.TotalSteps, group!.WorldSize));
        else if (mirror is not null) Keep(null);
        // What has come of wrong values since the last comparison would be in all ranks' by now.
        else if (trainer.Agreed is { } agreed) Keep(agreed);
        else if (trainer.Strategy.IsConsistent) Keep(LiveState.Of(trainer.Memory(), trainer.Position.TotalSteps));
        else return false;
        return true;
    }

    private void Keep(LiveState? state)
    {
        learned?.Dispose();
        learned = state;
    }
}
