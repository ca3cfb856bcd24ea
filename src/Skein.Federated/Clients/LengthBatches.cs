using Skein.Core.Numerics;
using Skein.Training.Data;

namespace Skein.Federated.Clients;

/// <summary>Batches samples of similar <see cref="InMemoryDataset.Lengths"/> together, so that little time is spent on padding.</summary>
internal static class LengthBatches
{
    private const int BatchesPerPool = 32, EvaluationBatchOfSequences = 32;

    /// <summary>Regroups a shuffled epoch in place. The order stays as it is if the data has no lengths.</summary>
    public static void Group(Dataset<(Tensor Features, Tensor Labels)> data, long[] order, int batchSize, ref SplitMix64 random)
    {
        if (data is not InMemoryDataset { Lengths: { } lengths }) return;
        // The incomplete batch stays last, so that the others stay aligned with the groups.
        long[][] batches =
        [
            .. order.SkipLast(order.Length % batchSize).Chunk((int)Math.Min(order.Length + 1, (long)batchSize * BatchesPerPool))
                .SelectMany(pool => pool.OrderBy(sample => lengths[(int)sample]).Chunk(batchSize)),
        ];
        random.Shuffle<long[]>(batches);
        foreach ((int index, long[] batch) in batches.Index()) batch.CopyTo(order, index * batchSize);
    }

    /// <summary>Splits the places in <paramref name="samples"/> into batches for a forward pass.</summary>
    public static IEnumerable<int[]> ForEvaluation(Dataset<(Tensor Features, Tensor Labels)> data, long[] samples)
    {
        IEnumerable<int> places = Enumerable.Range(0, samples.Length);
        if (data is InMemoryDataset { Source: not null }) return places.Chunk(InMemoryDataset.SourceBatch);
        return data is InMemoryDataset { Lengths: { } lengths }
            ? places.OrderBy(place => lengths[(int)samples[place]]).Chunk(EvaluationBatchOfSequences)
            : places.Chunk(EvaluationBatch.SizeFor(data));
    }
}
