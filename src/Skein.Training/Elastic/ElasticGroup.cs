using Skein.Collectives;
using Skein.Collectives.Chaos;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.Elastic;

/// <summary>
/// The ranks of an elastic job for a loop of one's own: <see cref="Step"/> takes the place of <c>optimizer.step()</c>, and when ranks are
/// lost or others come, they meet again in it, with equal models and optimizers.
/// </summary>
/// <remarks>
/// For strategies that leave the whole model on each rank, such as <see cref="DataParallel"/>; for the others there is
/// <see cref="ElasticTrainer{TBatch}"/>. The training thread makes all calls.
/// </remarks>
public sealed class ElasticGroup : IAsyncDisposable
{
    private readonly Func<ProcessGroup, Strategy> create;
    private readonly nn.Module model;
    private readonly optim.Optimizer optimizer;
    private readonly ProcessGroupOptions? options;
    private ProcessGroup group;

    private ElasticGroup(
        Func<ProcessGroup, Strategy> create, nn.Module model, optim.Optimizer optimizer, ProcessGroupOptions? options, ProcessGroup group)
    {
        (this.create, this.model, this.optimizer, this.options, this.group) = (create, model, optimizer, options, group);
        Strategy = Meet([]);
    }

    /// <summary>The present ranks' strategy: it shares out their batches, and is another one after they have met again.</summary>
    public Strategy Strategy { get; private set; }

    /// <summary>The number of steps that have been done, by whichever ranks: the number of the next one, from 0.</summary>
    public long Steps { get; private set; }

    /// <summary>Joins the job, or comes in where the others are.</summary>
    /// <param name="create">Makes the strategy of each generation, as in <c>group => new DataParallel(group)</c>.</param>
    /// <param name="model">What is trained.</param>
    /// <param name="optimizer">Over the model's parameters.</param>
    /// <param name="options">How to join; null: as the environment says.</param>
    /// <param name="cancellationToken">Ends the wait for the other ranks.</param>
    /// <exception cref="NotSupportedException">The strategy divides the model.</exception>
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
    /// Makes a step of all ranks, after the backward passes, as <see cref="Training.Strategy.Step(optim.Optimizer, double, double?,
    /// double?, bool)"/>
    /// does. If a rank is lost meanwhile nothing has changed, and the step is to be done once more: <see cref="Steps"/> says which comes
    /// next.
    /// </summary>
    /// <param name="weight">What this rank's gradients count, from 0.</param>
    /// <exception cref="PeerLostException">The loss came while this rank's parameters were changing: it has to be started
    /// again.</exception>
    /// <exception cref="CollectiveTimeoutException">For the job's timeout there were too few ranks to go on.</exception>
    public void Step(double weight = 1)
    {
        InjectedFaults.OfThisProcess.BeforeStep(Steps + 1, draw => BitFlip.In(Strategy.Layout.Holders(model), draw));
        bool hasNewcomers;
        try
        {
            hasNewcomers = Strategy.Step(optimizer, weight, stop: group.HasNewcomers);
            Steps++;
        }
        catch (PeerLostException) when (Strategy.IsConsistent)
        {
            hasNewcomers = true;
        }

        // Once: a meeting that is broken off may have changed the model.
        StateTensor[] learned = hasNewcomers ? [.. Learned().Select(static part => part.Copy())] : [];
        while (hasNewcomers)
        {
            try
            {
                ProcessGroup next = ProcessGroup.InitializeAsync(options).Block();
                Strategy.Dispose();
                ProcessGroup last = group;
                group = next;
                // Some who are gone may still be waited for there: nobody who is left has to.
                _ = last.DisposeAsync().AsTask();
                Strategy = Meet(learned);
                hasNewcomers = false;
            }
            catch (PeerLostException)
            {
                // One more is gone: the others meet once more, with what they had.
            }
        }
    }

    /// <summary>Leaves the job, as one who has done its part.</summary>
    public async ValueTask DisposeAsync()
    {
        await Strategy.DisposeAsync().ConfigureAwait(false);
        await group.DisposeAsync().ConfigureAwait(false);
    }

    private IEnumerable<StateTensor> Learned(TrainingState? saved = null) =>
    [
        .. LearnedState.Of(Strategy, model, optimizer, saved),
        StateTensor.OfNumber("steps", "", Steps, Placement.Whole(), steps => Steps = steps),
    ];

    /// <summary>Makes the strategy of a new generation, and brings all its ranks to where the furthest are.</summary>
    private Strategy Meet(IReadOnlyList<StateTensor> learned)
    {
        TrainingState? state = SurvivingState.Exchange(group, learned, Steps);
        Strategy strategy = create(group);
        if (strategy.DividesParameters)
        {
            throw new NotSupportedException(
                $"{strategy.GetType().Name} divides the model, so that a lost rank's part is gone: use {nameof(ElasticTrainer<>)} for it");
        }

        strategy.Attach(model, optimizer);
        Strategy = strategy;
        if (state is not null) LearnedState.Take(state, [.. Learned(state)], strategy, model);
        return strategy;
    }
}
