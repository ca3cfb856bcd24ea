using Skein.Core.Numerics;

namespace Skein.Training.Data;

/// <summary>The samples that a rank keeps to itself, laid out as a <see cref="DistributedSampler"/>'s order. Not thread-safe.</summary>
internal sealed class FixedPartition(IReadOnlyList<int> samples, int rank, long seed)
{
    /// <summary>All samples of data that only this rank has.</summary>
    public static FixedPartition Of(int count, int rank, long seed) => new([.. Enumerable.Range(0, count)], rank, seed);

    /// <summary>This rank's share of data that all have.</summary>
    /// <exception cref="InvalidOperationException">The labels are not classes.</exception>
    public static FixedPartition Of<TBatch>(DataPartition partition, Dataset<TBatch> all, int rank, int worldSize, long seed)
    {
        if (all is not InMemoryDataset data)
        {
            throw new InvalidOperationException(
                $"cannot partition the data by {partition}: this needs an {nameof(InMemoryDataset)} with class labels");
        }

        return new FixedPartition(partition.Divide(data, worldSize, seed)[rank], rank, seed);
    }

    /// <summary>The epoch's order, where the places that this rank takes hold its own samples; the other places mean nothing.</summary>
    public long[] Arrange(DistributedSampler sampler)
    {
        var order = new long[sampler.Length];
        int each = 0;
        for (int batch = 0; batch < sampler.BatchesPerEpoch; batch++) each += sampler.LocalSlice(batch).Count;
        long next = (long)sampler.Epoch * each;
        long pass = -1;
        int[] shuffled = [];
        for (int batch = 0; batch < sampler.BatchesPerEpoch; batch++)
        {
            (int start, int count) = sampler.LocalSlice(batch);
            for (int i = start; i < start + count; i++, next++)
            {
                if (next / samples.Count != pass)
                {
                    pass = next / samples.Count;
                    var random = new SplitMix64(seed, unchecked((rank * 0x9E3779B1L) + pass));
                    shuffled = [.. samples];
                    random.Shuffle<int>(shuffled);
                }

                order[i] = shuffled[(int)(next % samples.Count)];
            }
        }

        return order;
    }
}
