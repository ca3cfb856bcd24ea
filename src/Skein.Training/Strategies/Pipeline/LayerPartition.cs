namespace Skein.Training;

/// <summary>Cuts a list of layers into consecutive chunks.</summary>
internal static class LayerPartition
{
    /// <summary>Balances the chunks, and gives each a trainable layer if a stage would otherwise have none and there are enough.</summary>
    public static int[] BalanceStages(double[] costs, int stages, int chunks, long[] bytes, long limit, bool[] isTrained)
    {
        int[] counts = Balance(costs, chunks, bytes, limit);
        bool needsRebalancing = HasIdleStage(counts, stages, isTrained) && isTrained.Count(true) >= chunks;
        return needsRebalancing ? Balance(costs, chunks, bytes, limit, isTrained) : counts;
    }

    /// <summary>Returns whether chunks of so many layers, dealt to the stages in turn, leave one without a trainable layer.</summary>
    public static bool HasIdleStage(IReadOnlyList<int> counts, int stages, bool[] isTrained)
    {
        IEnumerable<int> stageOfLayer = counts.SelectMany((count, chunk) => Enumerable.Repeat(chunk % stages, count));
        return stageOfLayer.Where((_, layer) => isTrained[layer]).Distinct().Count() < stages;
    }

    /// <summary>
    /// The numbers of layers of each chunk, such that the largest sum of costs of a chunk is as small as possible; by dynamic programming.
    /// </summary>
    /// <param name="costs">Of each layer, at least 0.</param>
    /// <param name="chunks">How many chunks, each of at least one layer.</param>
    /// <param name="bytes">Of each layer.</param>
    /// <param name="limit">The most bytes of a chunk.</param>
    /// <param name="isTrained">Which layers are trainable, if every chunk needs such a layer; else null.</param>
    /// <exception cref="ArgumentException">There are more chunks than layers, or no partition keeps the limit.</exception>
    public static int[] Balance(
        IReadOnlyList<double> costs, int chunks, IReadOnlyList<long> bytes, long limit = long.MaxValue, bool[]? isTrained = null)
    {
        int layers = costs.Count;
        // [chunks used, layers used]: the smallest possible largest cost, and where the last of these chunks begins.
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

        var counts = new int[chunks];
        for (int used = chunks, end = layers; used > 0; end = lastChunkStart[used, end], used--) counts[used - 1] = end - lastChunkStart[used, end];
        return counts;
    }
}
