using System.Numerics.Tensors;
using Skein.Training.Checkpointing;

namespace Skein.Training.Strategies.GlobalBatch;

/// <summary>
/// The values that one quantity, such as the loss weight, had in a rank's latest local batches. Under local SGD, a rank needs the
/// quantity's mean over the global batch, but cannot ask the other ranks. Its own previous batches stand in for theirs. Not thread-safe.
/// </summary>
/// <param name="width">The quantity's number of elements.</param>
internal sealed class LocalBatchHistory(int width)
{
    // Fixed, so that a checkpoint fits any world size. With more ranks, an estimate is that of a smaller global batch.
    private const int Capacity = 64;

    // [Capacity, 1 + width]: each local batch's number of samples and its mean, the latest first. Unused rows have no samples.
    private readonly float[] rows = new float[Capacity * (1 + width)];

    /// <summary>Records a local batch, and pools it with the previous ones until they have as many samples as a global batch.</summary>
    /// <param name="mean">The quantity's mean over the new local batch.</param>
    /// <param name="sizes">The sizes of the local and the global batch.</param>
    /// <param name="shift">Receives the pooled mean minus <paramref name="mean"/>: exactly 0 if all batches have the same mean.</param>
    public void Add(ReadOnlySpan<float> mean, SampleCounts sizes, Span<float> shift)
    {
        Span<float> difference = stackalloc float[width];
        shift.Clear();
        float pooledSamples = sizes.Local;
        for (int start = 0; start < rows.Length && pooledSamples < sizes.Global; start += 1 + width)
        {
            float borrowed = Math.Min(rows[start], sizes.Global - pooledSamples);
            TensorPrimitives.Subtract(rows.AsSpan(start + 1, width), mean, difference);
            TensorPrimitives.MultiplyAdd(difference, borrowed, shift, shift);
            pooledSamples += borrowed;
        }

        TensorPrimitives.Divide(shift, pooledSamples, shift);
        // Insert the new batch as the first row, and drop the oldest.
        rows.AsSpan(..^(1 + width)).CopyTo(rows.AsSpan(1 + width));
        rows[0] = sizes.Local;
        mean.CopyTo(rows.AsSpan(1));
    }

    public StateTensor State(string kind, string name, Strategy strategy)
    {
        var placement = new Placement(TensorSlice.Whole([rows.Length]), StateRule.PerRank, strategy.Rank, strategy.WorldSize);
        return StateTensor.OfArray(kind, name, rows, 0, placement) with { FollowsParameter = false };
    }
}

/// <summary>The number of samples that a rank has in a step, and that all ranks have together.</summary>
internal readonly record struct SampleCounts(int Local, int Global);
