namespace Skein.Jobs.Resolving.Plan;

/// <summary>What a <see cref="TrainingPlan"/> must know about a job's workers and their strategy.</summary>
/// <param name="DataWorkers">The number of workers, or of groups that partition a model, that share each batch.</param>
internal sealed record PlanLayout(int DataWorkers)
{
    /// <summary>The number of stages; null without a pipeline.</summary>
    public int? PipelineStages { get; init; }

    /// <summary>The most samples that one forward pass may have for lack of memory; null for any number.</summary>
    public int? LargestMicroBatch { get; init; }

    /// <summary>The fraction of an elastic job's most workers that are present; 1 without <c>--elastic-batch</c>.</summary>
    public double ElasticShare { get; init; } = 1;

    /// <summary>Whether each worker steps on its own share, for which Adam and Muon need a higher rate.</summary>
    public bool RaisesAdamRate { get; init; }

    /// <summary>Whether the strategy applies that higher rate itself, in the steps that it chooses to take locally.</summary>
    public bool MayRaiseAdamRate { get; init; }

    /// <summary>The name in <c>--server-optimizer</c>, or null.</summary>
    public string? ServerOptimizer { get; init; }

    /// <summary>The weight decay in <c>--server-optimizer</c>, or null.</summary>
    public double? ServerWeightDecay { get; init; }

    /// <summary>Returns the number of samples of the worker that has the most of a batch.</summary>
    public int CountLargestShare(int batchSize) => ((batchSize - 1) / DataWorkers) + 1;
}
