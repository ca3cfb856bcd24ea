using System.ComponentModel;
using Skein.Collectives;
using Skein.Collectives.Chaos;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.Elastic;

/// <summary>
/// Makes a custom training loop elastic, so that it continues when ranks fail or join. Call <see cref="Step"/> instead of
/// <c>optimizer.step()</c>; after a membership change, it re-forms the process group and synchronizes models and optimizers.
/// </summary>
/// <remarks>
/// For strategies that leave the full model on each rank, such as <see cref="DataParallel"/>; for the others there is
/// <see cref="ElasticTrainer{TBatch}"/>. The training thread makes all calls. Once ranks have changed, every step uses the optimizer
/// hyperparameters of the rank that has missed the fewest steps, so a late rank's scheduler cannot make the replicas diverge.
/// <para>
/// Only <see cref="Step"/> recovers. A failure during another collective, such as <c>Strategy.Gather</c>, throws on the other ranks. If all
/// of them end, the restarted job warns that it starts again from step 0. <c>DistributedLoop</c> covers evaluations too.
/// </para>
/// </remarks>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed class ElasticGroup : IAsyncDisposable
{
    private readonly Func<ProcessGroup, Strategy> create;
    private readonly nn.Module model;
    private readonly optim.Optimizer optimizer;
    private readonly ProcessGroupOptions? options;
    private readonly double[] initialRates;
    private readonly LoopProgress progress = new();
    private ProcessGroup group;

    // Copies the optimizer's hyperparameters from one rank to all others in every step; null until this rank has been through a recovery or
    // has joined a running job.
    private OptimizerSettings? settings;

    // The scheduler of UseScheduler; null without one.
    private Schedules? schedules;

    // The number of the job's steps that this process has run. A rank that joined late has missed the others, and so has its scheduler.
    private long localSteps;

    // Whether this rank's learning rate had to be corrected, which shows that its loop has a scheduler that is behind.
    private bool hadDifferentRates;

    private ElasticGroup(
        Func<ProcessGroup, Strategy> create, nn.Module model, optim.Optimizer optimizer, ProcessGroupOptions? options, ProcessGroup group)
    {
        this.create = create;
        this.model = model;
        this.optimizer = optimizer;
        this.options = options;
        this.group = group;
        initialRates = [.. optimizer.ParamGroups.Select(static paramGroup => paramGroup.LearningRate)];
        Strategy = StartGeneration([], stepsBefore: long.MaxValue);
    }

    /// <summary>
    /// The strategy for the current set of ranks, which splits batches among them. It is replaced whenever ranks fail or join.
    /// </summary>
    public Strategy Strategy { get; private set; }

    /// <summary>The number of steps that the job has completed, which is also the index of the next one.</summary>
    public long Steps { get; private set; }

    /// <summary>Joins the elastic job. If training is already under way, this rank starts at the other ranks' current step.</summary>
    /// <param name="create">Creates the strategy for each set of ranks, as in <c>group => new DataParallel(group)</c>.</param>
    /// <param name="model">The model to train.</param>
    /// <param name="optimizer">The optimizer of the model's parameters.</param>
    /// <param name="options">How to join the job; null reads the launcher's environment variables.</param>
    /// <param name="cancellationToken">Cancels the wait for the other ranks.</param>
    /// <exception cref="NotSupportedException">The strategy shards the model.</exception>
    public static async Task<ElasticGroup> JoinAsync(
        Func<ProcessGroup, Strategy> create, nn.Module model, optim.Optimizer optimizer, ProcessGroupOptions? options = null,
        CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(create);
        ArgumentNullException.ThrowIfNull(model);
        ArgumentNullException.ThrowIfNull(optimizer);
        ProcessGroup group = await ProcessGroup.InitializeAsync(options, cancellationToken).ConfigureAwait(false);
        try
        {
            return new ElasticGroup(create, model, optimizer, options, group);
        }
        catch
        {
            await group.DisposeAsync().ConfigureAwait(false);
            throw;
        }
    }

    /// <summary>
    /// Registers a learning-rate scheduler that <see cref="Step"/> advances after every step. On a rank that joins late, the scheduler is
    /// fast-forwarded to <see cref="Steps"/>. A scheduler that the loop advances itself stays correct only while at least one rank has been
    /// running since the first step.
    /// </summary>
    /// <param name="createScheduler">Creates the optimizer's scheduler; called again after each membership change.</param>
    /// <exception cref="InvalidOperationException">The group already has a scheduler.</exception>
    public void UseScheduler(Func<optim.Optimizer, optim.lr_scheduler.LRScheduler> createScheduler)
    {
        ArgumentNullException.ThrowIfNull(createScheduler);
        if (schedules is not null) throw new InvalidOperationException("the group already has a scheduler: chain several with ChainedLR");
        foreach ((var paramGroup, double rate) in optimizer.ParamGroups.Zip(initialRates)) paramGroup.LearningRate = rate;
        schedules = new Schedules(createScheduler, null);
        schedules.AdvanceTo(optimizer, new TrainingPosition { TotalSteps = Steps });
    }

    /// <summary>
    /// Takes an optimizer step on all ranks after the backward pass, like <c>Strategy.Step</c>. If a rank fails during the step, no update
    /// is applied and the loop must repeat it; read <see cref="Steps"/> for the index of the next step to run.
    /// </summary>
    /// <param name="weight">The weight of this rank's gradients, 0 or more, such as its number of samples.</param>
    /// <exception cref="PeerLostException">A rank failed during this rank's update, so this process must be restarted.</exception>
    /// <exception cref="CollectiveTimeoutException">There were too few ranks for longer than the job's timeout.</exception>
    public void Step(double weight = 1)
    {
        InjectedFaults.OfThisProcess.BeforeStep(Steps + 1, draw => BitFlip.In(Strategy.Layout.Holders(model), draw));
        long stepsBefore = Steps;
        bool mustRegroup;
        try
        {
            bool isSynchronized = TrySynchronizeHyperparameters();
            // Only rank 0 watches for new ranks. The step's stop flag tells the others, so that all regroup after the same step.
            bool hasNewcomers = Strategy.Step(optimizer, weight, stop: group.HasNewcomers);
            mustRegroup = hasNewcomers || !isSynchronized;
            Steps++;
            progress.EndStep(group);
        }
        catch (PeerLostException) when (Strategy.IsConsistent)
        {
            // This rank is not partway through an update, so its state is still valid.
            mustRegroup = true;
        }

        if (mustRegroup) Regroup(stepsBefore);
        // Regrouping also advances Steps if another survivor has completed the step that failed here.
        if (Steps > stepsBefore) localSteps++;
        schedules?.AdvanceTo(optimizer, new TrainingPosition { TotalSteps = Steps });
    }

    /// <summary>Leaves the job normally.</summary>
    public async ValueTask DisposeAsync()
    {
        await progress.PendingWrite.ConfigureAwait(false);
        await Strategy.DisposeAsync().ConfigureAwait(false);
        await DisposeGenerationAsync(settings, group).ConfigureAwait(false);
    }

    /// <summary>Forms a new process group with the surviving and new ranks, and synchronizes the state. Retries after failures.</summary>
    private void Regroup(long stepsBefore)
    {
        // The state is copied only once, because an interrupted synchronization may have changed the model.
        StateTensor[] learned = [.. ListLearnedParts().Select(static part => part.Copy())];
        while (true)
        {
            try
            {
                group.Communicator.ReleasePortAsync().Block();
                ProcessGroup newGroup = ProcessGroup.InitializeAsync(options).Block();
                Strategy.Dispose();
                // The old group may still wait for failed ranks; the survivors need not.
                _ = DisposeGenerationAsync(settings, group);
                settings = null;
                group = newGroup;
                Strategy = StartGeneration(learned, stepsBefore);
                schedules?.Invalidate();
                return;
            }
            catch (PeerLostException)
            {
                // Another rank failed: the rest rendezvous again, with the state they had.
            }
        }
    }

    private static async Task DisposeGenerationAsync(OptimizerSettings? settings, ProcessGroup group)
    {
        if (settings is not null) await settings.DisposeAsync().ConfigureAwait(false);
        await group.DisposeAsync().ConfigureAwait(false);
    }

    /// <summary>Gives all ranks the same learning rate and other hyperparameters. Returns false if a rank was lost. Collective.</summary>
    private bool TrySynchronizeHyperparameters()
    {
        try
        {
            hadDifferentRates |= settings?.Synchronize() == true;
            return true;
        }
        catch (PeerLostException)
        {
            // The strategy's step hits the same failure, and cleans up the all-reduces that the backward pass has started.
            return false;
        }
    }

    /// <summary>Lists the state that survives a membership change: the model, the optimizer and the step count.</summary>
    private IEnumerable<StateTensor> ListLearnedParts(TrainingState? saved = null) =>
    [
        .. LearnedState.ListParts(Strategy, model, optimizer, saved),
        StateTensor.OfNumber("steps", "", Steps, Placement.Whole(), steps => Steps = steps),
    ];

    /// <summary>Creates the strategy for a new set of ranks, and gives all of them the state of the most advanced one.</summary>
    /// <param name="learned">This rank's state; empty if it is new.</param>
    /// <param name="stepsBefore">
    /// The value of <see cref="Steps"/> when the current call of <see cref="Step"/> began; <c>long.MaxValue</c> outside such a call.
    /// </param>
    private Strategy StartGeneration(IReadOnlyList<StateTensor> learned, long stepsBefore)
    {
        TrainingState? state = SurvivingState.Exchange(group, learned, Steps);
        Strategy strategy = create(group);
        if (strategy.ShardsParameters)
        {
            throw new NotSupportedException(
                $"{strategy.GetType().Name} shards the model, so a failed rank's shard would be lost: use {nameof(ElasticTrainer<>)}");
        }

        strategy.Attach(model, optimizer);
        Strategy = strategy;
        LoopProgress.CheckStart(group, strategy, hasState: state is not null);
        if (state is null) return strategy;
        LearnedState.Restore(state, [.. ListLearnedParts(state)], strategy, model);

        // The rank that has missed the fewest steps has the most accurate scheduler, and becomes the leader whose hyperparameters all ranks
        // use. A step that the current call has completed is not in localSteps yet, but was not missed.
        long missedSteps = Steps - localSteps - (Steps > stepsBefore ? 1 : 0);
        settings = new OptimizerSettings(group, optimizer, missedSteps);
        settings.Synchronize();
        if (settings.IsLeader && hadDifferentRates && schedules is null)
        {
            hadDifferentRates = false;
            Core.HostProcess.WriteLine(
                $"elastic: the learning rate now follows a rank whose scheduler has missed {missedSteps} steps: "
                + $"use {nameof(ElasticGroup)}.{nameof(UseScheduler)}, or compute the rate from {nameof(Steps)}");
        }

        return strategy;
    }
}
