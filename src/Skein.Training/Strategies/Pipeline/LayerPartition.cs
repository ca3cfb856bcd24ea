namespace Skein.Training.Strategies.Pipeline;

/// <summary>
/// Partitions a model's layers into chunks of consecutive layers with balanced costs. Chunk c runs on pipeline stage c modulo the number of
/// stages.
/// </summary>
internal static class LayerPartition
{
    /// <summary>
    /// Balances the chunks. If a stage then has no trainable layer, balances again with one in every chunk, provided that the model has
    /// enough of them.
    /// </summary>
    public static int[] BalanceStages(double[] costs, int stages, int chunks, long[] bytes, long limit, bool[] isTrained)
    {
        int[] counts = Balance(costs, chunks, bytes, limit);
        bool needsRebalancing = HasIdleStage(counts, stages, isTrained) && isTrained.Count(true) >= chunks;
        return needsRebalancing ? Balance(costs, chunks, bytes, limit, isTrained) : counts;
    }

    /// <summary>Returns whether chunks with these numbers of layers leave any stage without a trainable layer.</summary>
    public static bool HasIdleStage(IReadOnlyList<int> counts, int stages, bool[] isTrained)
    {
        IEnumerable<int> stageOfLayer = counts.SelectMany((count, chunk) => Enumerable.Repeat(chunk % stages, count));
        return stageOfLayer.Where((_, layer) => isTrained[layer]).Distinct().Count() < stages;
    }

    /// <summary>
    /// Returns the number of layers in each chunk that minimizes the cost of the most expensive chunk, by dynamic programming.
    /// </summary>
    /// <param name="costs">The cost of each layer, at least 0.</param>
    /// <param name="chunks">The number of chunks. Each gets at least one layer.</param>
    /// <param name="bytes">The memory of each layer.</param>
    /// <param name="limit">The maximum memory of a chunk, in bytes.</param>
    /// <param name="isTrained">Whether each layer is trainable, if every chunk must have a trainable layer; otherwise null.</param>
    /// <exception cref="ArgumentException">There are more chunks than layers, or no partition stays within the limit.</exception>
    public static int[] Balance(
        IReadOnlyList<double> costs, int chunks, IReadOnlyList<long> bytes, long limit = long.MaxValue, bool[]? isTrained = null)
    {
        int layers = costs.Count;
        // Entry [used, end] describes the best partition of the first `end` layers into `used` chunks: the cost of its most expensive
        // chunk, and the first layer of its last chunk.
        var minMaxCost = new double[chunks + 1, layers + 1];
        var lastChunkStart = new int[chunks + 1, layers + 1];
        for (int used = 0; used <= chunks; used++)
        {
            for (int end = 0; end <= layers; end++) minMaxCost[used, end] = used == 0 && end == 0 ? 0 : double.PositiveInfinity;
        }

        for (int used = 1; used <= chunks; used++)
        {
            for (int end = used; end <= layers; end++)
            {
                double cost = 0;
                long chunkBytes = 0;
                bool hasTrainableLayer = isTrained is null;
                // Tries each start of the last chunk, which then has the layers from first to end - 1.
                for (int first = end - 1; first >= used - 1; first--)
                {
                    cost += costs[first];
                    chunkBytes += bytes[first];
                    if (chunkBytes > limit) break;
                    hasTrainableLayer = hasTrainableLayer || isTrained![first];
                    if (!hasTrainableLayer) continue;
                    double maxCost = Math.Max(minMaxCost[used - 1, first], cost);
                    if (maxCost >= minMaxCost[used, end]) continue;
                    minMaxCost[used, end] = maxCost;
                    lastChunkStart[used, end] = first;
                }
            }
        }

        if (double.IsPositiveInfinity(minMaxCost[chunks, layers]))
        {
            throw new ArgumentException(
                $"cannot split {layers} layers totalling {bytes.Sum():N0} bytes into {chunks} pipeline chunks of at most {limit:N0} bytes "
                + $"each; the largest layer has {bytes.Max():N0} bytes: allow more memory, or use more stages");
        }

        // Walks back from the last chunk to the first.
        var counts = new int[chunks];
        for (int used = chunks, end = layers; used > 0; used--)
        {
            counts[used - 1] = end - lastChunkStart[used, end];
            end = lastChunkStart[used, end];
        }

        return counts;
    }
}
