namespace Skein.Workloads.Tasks;

/// <summary>The amount of work in a language model's fit, which is known before its data is loaded.</summary>
/// <param name="EpochSamples">The size of the training split.</param>
/// <param name="TestSamples">The size of the test split.</param>
internal sealed record TrainingLength(int EpochSamples, int TestSamples)
{
    /// <summary>The samples after which training ends, with any recipe and batch size; null if the epochs decide.</summary>
    public long? Budget { get; init; }

    /// <summary>Returns the steps that reach the <see cref="Budget"/>. The last batch of each epoch may be smaller.</summary>
    public long? CountBudgetSteps(int batchSize)
    {
        if (Budget is not { } samples) return null;
        (long epochs, long rest) = Math.DivRem(samples, EpochSamples);
        return (epochs * CountBatches(EpochSamples)) + CountBatches(rest);

        long CountBatches(long count) => (count + batchSize - 1) / batchSize;
    }
}
