namespace Skein.Workloads.Tasks;

/// <summary>The recipes of a model at one <see cref="JobSize"/>.</summary>
/// <param name="Classic">The recipe that works with every strategy and option.</param>
/// <param name="Muon">The recipe that new jobs prefer; null if the model has none.</param>
internal sealed record ModelRecipes(Recipe Classic, Recipe? Muon = null)
{
    /// <summary>Whether micro-batches change only the rounding and dropout's random masks. Batch norm rules that out.</summary>
    public bool SplitsExactly { get; init; }

    /// <summary>Null if the batches do not grow, or already suit the data.</summary>
    public BatchGrowth? Growth { get; init; }
}

/// <summary>The limits within which a recipe's batch doubles for large data.</summary>
/// <param name="LargestBatch">The most samples in a batch.</param>
/// <param name="FewestEpochSteps">The number of steps that an epoch keeps.</param>
internal sealed record BatchGrowth(int LargestBatch, int FewestEpochSteps);
