using Skein.Jobs.Workers;
using Skein.Training.Data;
using Skein.Training.Elastic;
using Skein.Training.Strategies.Auto;
using Skein.Workloads.Scheduling;

namespace Skein.Jobs.Strategies;

/// <summary>One rank's view of a fit: the job, the other ranks, and the results of the earlier steps.</summary>
/// <param name="Options">The job.</param>
/// <param name="Place">Its rank and rendezvous, as the launcher has given them.</param>
/// <param name="Group">The ranks that fit together; null if the strategy has no process group.</param>
/// <param name="Device">The device that trains.</param>
internal sealed record Worker(PreparedJob Options, ProcessGroupOptions Place, ProcessGroup? Group, Device Device)
{
    /// <summary>The whole model, which is set before the worker joins a strategy.</summary>
    public nn.Module<Tensor, Tensor> Model { get; init; } = null!;

    /// <summary>The rows of a network, as the <see cref="Group"/> holds them.</summary>
    public TrainingData Splits => Team?.Splits ?? Options.Data.Splits!;

    /// <summary>The samples that a network is trained on.</summary>
    public Dataset<(Tensor Features, Tensor Labels)> Data => Splits.Train;

    /// <summary>Whether an earlier generation of this elastic job has trained.</summary>
    public bool IsSuccessor { get; private init; }

    /// <summary>The generations of an elastic job, set before this one has begun; null in any other job.</summary>
    public GenerationLog? Generations
    {
        get;
        init
        {
            field = value;
            IsSuccessor = value is { IsFirst: false };
        }
    }

    /// <summary>The number of times that the processes of an elastic job's current ranks have been restarted.</summary>
    public int Restarts { get; init; }

    /// <summary>A learner's side-by-side fits, which continue while an elastic job recovers; null in any other job.</summary>
    public FitScheduler? Scheduler { get; init; }

    /// <inheritdoc cref="LearnerContext.Cache"/>
    public LearnerCache? Cache { get; init; }

    /// <summary>The fold that this worker fits; null for the job's saved model.</summary>
    public FoldFit? Fold { get; init; }

    /// <summary>The folds that were trained before the fit, which a resumed run reuses; or null.</summary>
    public OutOfFold? Folds { get; init; }

    /// <summary>The step after which training ends: the job's limit, or an earlier one that cross-validation has found.</summary>
    public long? MaxSteps { get => field ?? Options.MaxSteps; init; }

    /// <summary>The number of ranks that fit one model; null for all.</summary>
    public int? FitWorkers { get; init; }

    /// <summary>The latest choice of <see cref="FitWorkers"/> by timing, which outlives the generations of an elastic job.</summary>
    public TimedPlacement Timed { get; init; } = new();

    /// <summary>The times from which this generation has chosen the batch; null if it has measured none.</summary>
    public TrialTimes? Trial { get; init; }

    /// <summary>Set if only the job's first ranks fit a network. They are then the <see cref="Group"/> of its members.</summary>
    public NetworkTeam? Team { get; init; }

    /// <summary>All ranks of the job, including any that do not fit.</summary>
    public ProcessGroup? Everyone => Team?.Everyone ?? Group;

    /// <summary>Returns the worker's rank; without a process group, the strategy assigns it.</summary>
    public int RankIn(JoinedStrategy job) => Group?.Rank ?? job.Strategy.Rank;
}
