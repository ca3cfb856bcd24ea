using Skein.Hosting.Launching;
using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Results;
using Skein.Training.Data;
using Skein.Training.Strategies;

namespace Skein.Jobs.Strategies;

/// <summary>
/// A strategy of <c>skein train</c> with its options, checked. It launches the workers and joins them. Other code reads its
/// <see cref="Traits"/> instead of testing its type. Immutable.
/// </summary>
/// <param name="name">As <c>--strategy</c> names it.</param>
internal abstract class TrainStrategy(string name)
{
    /// <summary>The strategy's name after <c>--strategy</c>.</summary>
    public string Name => name;

    /// <summary>Its entry in <see cref="DeclaredTraits"/>.</summary>
    public abstract StrategyTraits Traits { get; }

    /// <summary>The option that selects this variant of the strategy, for a refusal that does not hold for the others.</summary>
    public virtual string SelectingOption => $"--strategy {name}";

    /// <summary>Returns the number of workers, or of groups of workers that divide the model, that share each global batch.</summary>
    public virtual int DataWorkers(int worldSize) => worldSize;

    /// <summary>Returns what the training plan must know about the workers.</summary>
    public virtual PlanLayout DescribeLayout(int worldSize) => new(DataWorkers(worldSize));

    /// <summary>Returns the strategy with the settings that follow from a network's optimizer.</summary>
    public virtual TrainStrategy Follow(ValidatedJob job, TrainingPlan plan) => this;

    /// <summary>Returns whether its collectives depend on an option that is otherwise local to a host.</summary>
    public virtual bool CommunicatesBy(string option) => false;

    /// <summary>Whether it suits only some models, so that <see cref="CheckModel"/> needs LibTorch.</summary>
    public virtual bool InspectsModel => false;

    /// <summary>Refuses a network that this strategy cannot train.</summary>
    /// <exception cref="UsageException">It cannot; the message names options that would work.</exception>
    public virtual void CheckModel(PreparedJob job)
    {
    }

    /// <summary>Returns whether this command starts processes as the workers, rather than being the only one.</summary>
    public virtual bool IsLaunched(int worldSize) => worldSize > 1;

    /// <summary>Adds to the options of the launched job; <paramref name="command"/> starts <c>skein</c>.</summary>
    public virtual LaunchOptions Launch(IReadOnlyList<string> command, LaunchOptions launch) => launch;

    /// <summary>True when each worker needs only its share of large data.</summary>
    public bool DividesRows => WhyUndivided is null;

    /// <summary>The reason why every worker needs all samples, and the remedy; null if it does not.</summary>
    /// <remarks>
    /// Under <c>ddp</c>, <c>sharded</c> and synchronous parameter servers, each worker trains on and scores an equal range of every split.
    /// Under local SGD, synchronous gossip and compression, the rows are mixed once among the workers in the cache's folder, so the table
    /// may be sorted. Pipelines, tensor parallelism, backup workers and asynchronous workers fetch each batch's rows from their owners.
    /// With <c>--partition</c> or functions, every worker needs all rows.
    /// </remarks>
    public virtual string? WhyUndivided => this switch
    {
        { Traits.HasGroup: false } => $"asynchronous workers of --strategy {Name} may train any sample: to divide it, use --strategy auto",
        { Traits.PreparesDataOnWorkers: false } => "any instance of --functions may run any worker: to divide it, train on processes",
        { Partition: not null } => "--partition deals the samples by their labels: remove it",
        _ => null,
    };

    /// <summary>True when each worker's share must be a fair sample of the data in every step.</summary>
    public virtual bool NeedsAlikeShares => Traits is { IsExact: false, ChoosesMethod: false, FetchesSamples: false };

    /// <summary>The division of the data among the workers; null: each has a part of each global batch.</summary>
    public virtual DataPartition? Partition => null;

    /// <summary>The factory of the model's embedding tables; null: they are its parameters.</summary>
    public virtual Func<EmbeddingSpec, nn.Module<Tensor, Tensor>>? Embedding => null;

    /// <summary>Adds its part of <c>config.json</c>.</summary>
    public virtual TrainConfiguration Describe(TrainConfiguration configuration) => configuration;

    /// <summary>Compares the options of workers that have joined, but have no process group to compare them in.</summary>
    /// <exception cref="UsageException">An option differs.</exception>
    public virtual Task CompareOptionsAsync(Worker worker, Strategy joined, CancellationToken cancellationToken) => Task.CompletedTask;

    /// <summary>Joins the job as this worker.</summary>
    public abstract Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken);
}
