namespace Skein.Training.Data;

/// <summary>
/// Gives each rank a fair sample of divided data. A range of sorted files is none, which harms ranks that step independently. Mixing
/// changes only which rank computes a sample, never the order of an epoch.
/// </summary>
internal sealed record SampleMixing<TBatch>
{
    /// <summary>Whether every step needs mixed samples. Otherwise only local steps do.</summary>
    public bool IsAlwaysNeeded { get; init; }

    /// <summary>Returns whether the ranks' own ranges are alike even without mixing. Collective.</summary>
    public Func<bool>? CompareRanges { get; init; }

    /// <summary>Deals the rows in proportion to the shares, and returns the data to train on; null without room. Collective.</summary>
    public Func<BatchPartition, Dataset<TBatch>?>? DealRows { get; init; }

    /// <summary>Takes the place of <see cref="DealRows"/> for samples that are cheap enough to send in every epoch.</summary>
    public ISampleExchange<TBatch>? Exchange { get; init; }
}

/// <summary>Brings a rank the samples of its next steps from the ranks that hold them.</summary>
internal interface ISampleExchange<TBatch>
{
    /// <summary>The number of samples that all ranks together should fetch at once; the same on every rank.</summary>
    long Capacity { get; }

    /// <summary>Returns a dataset without a division that can gather the given samples, which may be none. Collective.</summary>
    Dataset<TBatch> Fetch(long[] samples);
}
