using Skein.Training.Data;

namespace Skein.Training.Loop;

/// <summary>
/// Splits an evaluation or a prediction into forward passes that are no larger than the micro-batches of training, and so fit into memory.
/// </summary>
/// <param name="BatchSize">The global batch size.</param>
/// <param name="Accumulation">The number of micro-batches in this rank's local batch.</param>
/// <remarks>
/// A rank that runs out of samples gets empty ranges, because a forward pass may be collective. For tabular data that trains without
/// gradient accumulation, a pass may be larger, with at least 256 rows.
/// </remarks>
internal readonly record struct InferenceBatches(int BatchSize, int Accumulation)
{
    /// <summary>Lists this rank's sample range for each forward pass over a dataset that every rank has in full.</summary>
    public IEnumerable<SampleRange> ListLocalRanges(Strategy strategy, int samples)
    {
        int ranks = strategy.WorldSize;
        int microBatch = CountLargestPart(CountLargestPart(BatchSize, strategy.Workers), Accumulation);
        var sampler = new DistributedSampler(samples, BatchSize, strategy.Rank, ranks, shuffle: false);
        return Enumerable.Range(0, sampler.BatchesPerEpoch).Select(sampler.LocalBatch)
            .SelectMany(localBatch => Split(localBatch, CountLargestPart(localBatch.GlobalBatchSize, ranks), microBatch));
    }

    /// <summary>
    /// Splits this rank's samples into forward passes. All ranks get as many passes as the rank with the <paramref name="longest"/> range.
    /// </summary>
    public IEnumerable<SampleRange> SplitLocalRange(Strategy strategy, (int First, int Count) range, int longest)
    {
        int microBatch = CountLargestPart(Math.Max(1, BatchSize / strategy.Workers), Accumulation);
        return Split(new SampleRange(range.First, range.Count, microBatch), longest, microBatch);
    }

    private static int CountLargestPart(int samples, int parts) => DistributedSampler.Split(samples, parts, part: 0).Count;

    /// <summary>
    /// Splits a range into passes of at most <paramref name="size"/> samples, with empty ones at the end to match the longest range.
    /// </summary>
    private static IEnumerable<SampleRange> Split(SampleRange range, int longest, int size)
    {
        for (int offset = 0; offset < longest; offset += size)
        {
            int count = Math.Clamp(range.Count - offset, 0, size);
            yield return range with { Start = range.Start + Math.Min(offset, range.Count), Count = count };
        }
    }
}
