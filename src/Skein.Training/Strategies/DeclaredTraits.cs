using Skein.Training.Strategies.Optimizers;

namespace Skein.Training.Strategies;

/// <summary>
/// The traits of every built-in strategy. A job reads them before its workers exist, and a running <see cref="Strategy"/> adds only those
/// that follow from its state.
/// </summary>
internal static class DeclaredTraits
{
    public static StrategyTraits Single => Synchronous with
    {
        HasGroup = false,
        PreparesDataOnWorkers = false,
        ScoresAlone = true,
        AcceptsUnequalBatches = true,
        AcceptsSparseGradients = true,
        AcceptsUnfreezing = true,
        AcceptsAnyDefaultDevice = true,
        CanBeNested = true,
    };

    public static StrategyTraits BackupWorkers => Grouped with
    {
        // Otherwise the samples of a worker that is always late would never be trained.
        FetchesSamples = true,
        AllowsSmallerTeam = true,
        IsExact = true,
        AllReducesLoss = true,
        WhyNotRepeatable = "whose steps use the gradients of whichever workers finish first",
        ObstacleToMuon = "backup workers, whose replicas would drift apart on unequal processors",
    };

    public static StrategyTraits Auto => Grouped with
    {
        ScoresTogether = true,
        ChoosesMethod = true,
        IsElastic = true,
        ExchangesOnlyGradients = true,
        AcceptsUnequalBatches = true,
        NeedsOneDevice = true,
    };

    public static StrategyTraits LocalSgd => LocalSteps with
    {
        IsElastic = true,
        AcceptsUnequalBatches = true,
        NeedsOneDevice = true,
        ScoresTogether = true,
    };

    // Local SGD on serverless functions: the job as a whole, and below it one invocation of a function.
    public static StrategyTraits Functions => LocalSteps with { PreparesDataOnWorkers = false };

    public static StrategyTraits FunctionInvocation => Independent with { HasRunDirectory = false, CanValidate = false };

    public static StrategyTraits Gossip => LocalSteps with { IsElastic = true, ScoresTogether = true };

    public static StrategyTraits GossipPush => Independent with { FetchesSamples = true };

    public static StrategyTraits ParameterServers => Independent with
    {
        HasServers = true,
        SkipsNonFiniteSteps = true,
        AcceptsUnfreezing = true,
        ObstacleToMuon = "parameter servers, which split the matrices",
    };

    // The bases of the traits above. Grouped: the workers form a process group.
    private static StrategyTraits Grouped => new()
    {
        HasGroup = true,
        NeedsEveryWorker = true,
        PreparesDataOnWorkers = true,
        HasRunDirectory = true,
        CanValidate = true,
    };

    // All ranks apply the exact gradient of the global batch in every step.
    private static StrategyTraits Synchronous => Grouped with { StepsInLockstep = true, IsExact = true };

    // Synchronous, and every step all-reduces the loss.
    private static StrategyTraits Collective => Synchronous with { AllReducesLoss = true, IsElastic = true };

    // Each worker updates its local copy of the model between synchronizations.
    private static StrategyTraits LocalSteps =>
        Grouped with { WhyNotRepeatable = "in which a failed worker loses its local progress since the last synchronization" };

    // Workers without a process group. The launcher prepares their data, because parameter servers need the defaults that depend on the
    // data before any worker starts.
    private static StrategyTraits Independent =>
        LocalSteps with { HasGroup = false, NeedsEveryWorker = false, PreparesDataOnWorkers = false };

    public static StrategyTraits ForDataParallel(bool compresses) => Collective with
    {
        IsExact = !compresses,
        CompressesGradients = compresses,
        SkipsNonFiniteSteps = compresses,
        ExchangesOnlyGradients = true,
        AcceptsUnequalBatches = true,
        AcceptsSparseGradients = !compresses,
        AcceptsNccl = !compresses,
        AllowsSmallerTeam = true,
        ScoresTogether = true,
    };

    public static StrategyTraits ForSharded(bool shardsParameters) => Collective with
    {
        ShardsState = true,
        ShardsModel = shardsParameters,
        KeepsParametersGathered = !shardsParameters,
        ExchangesOnlyGradients = true,
        AcceptsUnequalBatches = true,
        AcceptsNccl = true,
        OptimizerInput = OptimizerInput.FlatShards,
        MismatchRemedy = "Under ZeRO stage 3, all ranks must call the model equally often: decode for a fixed number of steps, "
            + "or evaluate and predict inside a ShardedDataParallel.GatherParameters() scope",
    };

    /// <summary>Returns the traits of ranks that partition a model, as a pipeline does, around an inner strategy.</summary>
    public static StrategyTraits ForModelParallel(StrategyTraits inner, int ranks) => Collective with
    {
        IsExact = inner.IsExact,
        SkipsNonFiniteSteps = inner.SkipsNonFiniteSteps,
        ShardsState = inner.ShardsState || ranks > 1,
        ShardsModel = inner.ShardsModel || ranks > 1,
        AcceptsNccl = true,
        NeedsOneDevice = true,
        OptimizerInput = inner.OptimizerInput,
        ObstacleToMuon = inner.ObstacleToMuon,
    };

    public static StrategyTraits ForTensorParallel(StrategyTraits inner, int ranks) => ForModelParallel(inner, ranks) with
    {
        RefusesLora = true,
        CanBeNested = true,
        ObstacleToMuon = "tensor parallelism, which splits the matrices",
    };

    /// <summary>Returns the traits of a job's mesh, from those of its outermost strategy.</summary>
    public static StrategyTraits ForMesh(StrategyTraits outermost, bool partitionsModel) => outermost with
    {
        AllowsSmallerTeam = false,
        ScoresTogether = !outermost.ShardsModel,
        // The ranks of one replica compute the same samples.
        FetchesSamples = partitionsModel,
    };
}
