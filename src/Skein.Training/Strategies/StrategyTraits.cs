using Skein.Training.Strategies.Optimizers;

namespace Skein.Training.Strategies;

/// <summary>A strategy that declares its traits, instead of having those that follow from its base class.</summary>
internal interface IDeclaresTraits
{
    StrategyTraits Traits { get; }
}

/// <summary>
/// What a strategy supports and needs. Other code reads <see cref="Strategy.Traits"/> instead of testing the strategy's type.
/// </summary>
internal readonly record struct StrategyTraits
{
    /// <summary>Whether all ranks finish each step together, with the same model.</summary>
    public bool StepsInLockstep { get; init; }

    /// <summary>Whether the workers learn what one process would, apart from rounding, dropout and batch norm.</summary>
    public bool IsExact { get; init; }

    /// <summary>Whether training can continue with another world size.</summary>
    public bool IsElastic { get; init; }

    /// <summary>Whether every step all-reduces the loss, so that every worker knows the global loss.</summary>
    public bool AllReducesLoss { get; init; }

    /// <summary>Whether a step with a non-finite gradient is skipped.</summary>
    public bool SkipsNonFiniteSteps { get; init; }

    /// <summary>Why runs are not bitwise reproducible, as a clause that follows the strategy's name; null if they are.</summary>
    public string? WhyNotRepeatable { get; init; }

    /// <summary>Whether the model or the optimizer's state is sharded, so that a worker holds parts that no other has.</summary>
    public bool ShardsState { get; init; }

    /// <summary>Whether the parameters are sharded, so that no worker holds the full model.</summary>
    public bool ShardsModel { get; init; }

    /// <summary>Whether the parameters are on parameter servers, which separately started workers can join.</summary>
    public bool HasServers { get; init; }

    /// <summary>Whether each worker currently runs its passes on other weights than those of the common model.</summary>
    public bool StepsIndependently { get; init; }

    /// <summary>Whether workers that update their own weights make them equal again after every step.</summary>
    public bool AveragesEveryStep { get; init; }

    /// <summary>The number of latest steps for which this rank's model may currently lack another rank's updates.</summary>
    public long UnsynchronizedSteps { get; init; }

    /// <summary>Whether the strategy chooses its own method, and steps in lockstep whenever the training needs that.</summary>
    public bool ChoosesMethod { get; init; }

    /// <summary>Whether the ranks run their passes at the same time, and so can call collectives in them.</summary>
    public bool RunsPassesTogether { get; init; }

    /// <summary>Whether every rank of a process group holds the whole model.</summary>
    public bool HasReplicas { get; init; }

    /// <summary>Whether each rank's model has all parameters between steps, although the optimizer's state is sharded.</summary>
    public bool KeepsParametersGathered { get; init; }

    /// <summary>Whether replicas stay equal only through equal gradients, so that a forward pass must not write to parameters.</summary>
    public bool ExchangesOnlyGradients { get; init; }

    /// <summary>The number of workers elsewhere that this process drives; null if its ranks are the workers.</summary>
    public int? RemoteWorkers { get; init; }

    /// <summary>Whether gradients are compressed.</summary>
    public bool CompressesGradients { get; init; }

    /// <summary>Whether the ranks may have local batches of different sizes, because the step weights each rank by its size.</summary>
    public bool AcceptsUnequalBatches { get; init; }

    /// <summary>Whether sparse gradients can stay sparse until the update.</summary>
    public bool AcceptsSparseGradients { get; init; }

    /// <summary>Whether a custom training loop may unfreeze parameters between steps.</summary>
    public bool AcceptsUnfreezing { get; init; }

    /// <summary>Whether torch's default device may be a GPU.</summary>
    public bool AcceptsAnyDefaultDevice { get; init; }

    /// <summary>Whether the strategy can send its tensors with NCCL.</summary>
    public bool AcceptsNccl { get; init; }

    /// <summary>Whether a model with LoRA adapters is refused.</summary>
    public bool RefusesLora { get; init; }

    /// <summary>Whether all parameters of a rank must be on one device.</summary>
    public bool NeedsOneDevice { get; init; }

    /// <summary>Whether it can be the inner strategy of a <see cref="ModelParallelStrategy"/>.</summary>
    public bool CanBeNested { get; init; }

    /// <summary>The tensors that the optimizer's step receives.</summary>
    public OptimizerInput OptimizerInput { get; init; }

    /// <summary>The feature that rules out the Muon optimizer, with the reason; null if there is none.</summary>
    public string? ObstacleToMuon { get; init; }

    /// <summary>The advice when the collectives of the ranks' forward passes do not match; null if there is none.</summary>
    public string? MismatchRemedy { get; init; }

    /// <summary>Whether a job's workers are a process group.</summary>
    public bool HasGroup { get; init; }

    /// <summary>Whether the workers form a process group for their data only if all of them are able to.</summary>
    public bool MayFormGroup { get; init; }

    /// <summary>Whether the end of any worker ends a job that is not elastic.</summary>
    public bool NeedsEveryWorker { get; init; }

    /// <summary>Whether the workers can prepare the data together after their rendezvous, instead of their launcher.</summary>
    public bool PreparesDataOnWorkers { get; init; }

    /// <summary>Whether a worker may train any sample, and so fetches the samples of partitioned data from their owners.</summary>
    public bool FetchesSamples { get; init; }

    /// <summary>Whether only the job's first ranks may train the model, while the others wait.</summary>
    public bool AllowsSmallerTeam { get; init; }

    /// <summary>Whether a worker keeps records, checkpoints and results, instead of leaving them to another process.</summary>
    public bool HasRunDirectory { get; init; }

    /// <summary>Whether the workers can evaluate the model together during training.</summary>
    public bool CanValidate { get; init; }

    /// <summary>Whether every worker ends with the whole model and is still there, so that each can evaluate a part of the data.</summary>
    public bool ScoresTogether { get; init; }

    /// <summary>Whether the only worker evaluates the final model on the module that it has trained.</summary>
    public bool ScoresAlone { get; init; }
}
