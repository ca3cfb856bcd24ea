using System.Numerics.Tensors;
using Skein.Training.Checkpointing;

namespace Skein.Training;

/// <summary>One quantity of a rank's latest shares of the global batch, as a mean over each share's samples. Not thread-safe.</summary>
/// <param name="width">The quantity's number of elements.</param>
internal sealed class LocalBatchHistory(int width)
{
    // Fixed, so that a checkpoint fits any world size. With more ranks, an estimate is that of a smaller global batch.
    private const int Capacity = 64;

    // [Capacity, 1 + width]: each share's number of samples and its mean, the latest first. Unused rows have no samples.
    private readonly float[] rows = new float[Capacity * (1 + width)];

    /// <summary>Records a share, and fills it up to a global batch with the shares before it.</summary>
    /// <param name="mean">The mean over the new share.</param>
    /// <param name="sizes">Its size.</param>
    /// <param name="shift">Receives the mean over that batch minus <paramref name="mean"/>: exactly 0 if all shares are equal.</param>
    public void Add(ReadOnlySpan<float> mean, BatchShare sizes, Span<float> shift)
    {
        Span<float> difference = stackalloc float[width];
        shift.Clear();
        float pooled = sizes.Local;
        for (int start = 0; start < rows.Length && pooled < sizes.Global; start += 1 + width)
        {
            float borrowed = Math.Min(rows[start], sizes.Global - pooled);
            TensorPrimitives.Subtract(rows.AsSpan(start + 1, width), mean, difference);
            TensorPrimitives.MultiplyAdd(difference, borrowed, shift, shift);
            pooled += borrowed;
        }

        TensorPrimitives.Divide(shift, pooled, shift);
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
internal readonly record struct BatchShare(int Local, int Global);
