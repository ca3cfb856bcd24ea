using Skein.Collectives;
using Skein.Hosting;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>A strategy of <c>skein train</c> with its options, checked. Immutable.</summary>
/// <param name="name">As <c>--strategy</c> names it.</param>
internal abstract class TrainStrategy(string name)
{
    /// <summary>The strategy's name after <c>--strategy</c>.</summary>
    public string Name => name;

    /// <summary>Returns the number of workers, or of groups of workers that divide the model, that share each global batch.</summary>
    public virtual int DataWorkers(int worldSize) => worldSize;

    /// <summary>Returns whether this command starts processes as the workers, rather than being the only one.</summary>
    public virtual bool IsLaunched(int worldSize) => worldSize > 1;

    /// <summary>Adds to the options of the launched job; <paramref name="command"/> starts <c>skein</c>.</summary>
    public virtual LaunchOptions Launch(IReadOnlyList<string> command, LaunchOptions launch) => launch;

    /// <summary>True when the workers are a process group.</summary>
    public virtual bool HasGroup => true;

    /// <summary>False for a worker that keeps no records, checkpoints or results, because another process does.</summary>
    public virtual bool HasRunDirectory => true;

    /// <summary>True when the workers can evaluate the model together during training.</summary>
    public virtual bool CanValidate => true;

    /// <summary>True when every worker learns the losses of all in every step.</summary>
    public virtual bool SharesLosses => false;

    /// <summary>True when every worker ends with the whole model and is still there, so that they can divide the scoring.</summary>
    public virtual bool ScoresTogether => false;

    /// <summary>True when a step's result does not depend on which worker has which sample, so each can hold a range of rows.</summary>
    public virtual bool DividesRows => false;

    /// <summary>True when a step with a non-finite loss is skipped.</summary>
    public virtual bool LeavesOutNonFinite => false;

    /// <summary>True when training can continue with another world size.</summary>
    public virtual bool IsElastic => false;

    /// <summary>The reason why no other run ends with the same bits, after the strategy's name; null where one does.</summary>
    public virtual string? WhyNotRepeatable =>
        "in which a failed worker loses its local progress since the last synchronization";

    /// <summary>True when a worker has parts of the model or the optimizer's state that no other has.</summary>
    public virtual bool DividesState => false;

    /// <summary>Whether no worker has the whole model.</summary>
    public virtual bool DividesModel => false;

    /// <summary>The division of the data among the workers; null: each has a part of each global batch.</summary>
    public virtual DataPartition? Partition => null;

    /// <summary>The factory of the model's embedding tables; null: they are its parameters.</summary>
    public virtual Func<EmbeddingSpec, nn.Module<Tensor, Tensor>>? Embedding => null;

    /// <summary>Adds its part of <c>config.json</c>.</summary>
    public virtual TrainConfiguration Describe(TrainConfiguration configuration) => configuration;

    /// <summary>Joins the job as this worker.</summary>
    public abstract Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken);
}

/// <summary>A worker that joins, with all that it brings.</summary>
/// <param name="Options">What was asked for.</param>
/// <param name="Place">Its place in the job.</param>
/// <param name="Group">The workers, if the strategy says that they are one.</param>
/// <param name="Device">Where it computes.</param>
internal sealed record Worker(TrainOptions Options, ProcessGroupOptions Place, ProcessGroup? Group, Device Device)
{
    /// <summary>The whole model, which is set before the worker joins a strategy.</summary>
    public nn.Module<Tensor, Tensor> Model { get; init; } = null!;

    /// <summary>The rows of a network, as the <see cref="Group"/> holds them.</summary>
    public TrainingData Splits => FirstTeam?.Splits ?? Options.Data!.Splits!;

    /// <summary>The samples that a network is trained on.</summary>
    public Dataset<(Tensor Features, Tensor Labels)> Data => Splits.Train;

    /// <summary>Whether an earlier generation of this elastic job has trained.</summary>
    public bool IsSuccessor { get; init; }

    /// <summary>Holds the state whenever no step changes it.</summary>
    public RestingState Resting { get; init; } = new();

    /// <summary>The folds that were trained before the fit, which a resumed run reuses; or null.</summary>
    public OutOfFold? Folds { get; init; }

    /// <summary>The step after which training ends: the job's limit, or an earlier one that cross-validation has found.</summary>
    public long? MaxSteps { get; init; } = Options.Spec.MaxSteps;

    /// <summary>The number of ranks that fit one model; null for all.</summary>
    public int? FitWorkers { get; init; }

    /// <summary>The latest choice of <see cref="FitWorkers"/> by timing, which outlives the generations of an elastic job.</summary>
    public TimedPlacement Timed { get; init; } = new();

    /// <summary>Set if only the job's first ranks fit a network. They are then the <see cref="Group"/>.</summary>
    public IFirstTeam? FirstTeam { get; init; }

    /// <summary>All ranks of the job, including any that do not fit.</summary>
    public ProcessGroup? Everyone => FirstTeam?.Everyone ?? Group;

    /// <summary>Returns the worker's rank; without a process group, the strategy assigns it.</summary>
    public int RankIn(JoinedStrategy job) => Group?.Rank ?? job.Strategy.Rank;
}

/// <summary>Ties the ranks that fit a network to the job's other ranks, which wait for it.</summary>
internal interface IFirstTeam
{
    ProcessGroup Everyone { get; }

    /// <summary>This team's copy of the job's rows; null if it uses the worker's data.</summary>
    TrainingData? Splits { get; }

    /// <summary>Whether the other ranks receive the model and score their shares. Otherwise they wait until it is saved.</summary>
    bool IsHelpedToScore { get; }

    /// <summary>Says that the job has been accepted, and has taken over its run directory.</summary>
    void Begin();

    /// <summary>Ends the other ranks' wait. No call may use <see cref="Everyone"/> before this.</summary>
    void Finish();
}
