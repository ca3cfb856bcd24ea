using Skein.Core.Numerics;

namespace Skein.Training.Data;

/// <summary>
/// Shuffles a dataset into global batches and selects this rank's slice of each. The order depends only on the seed and the epoch, so
/// global batch t holds the same samples for any world size; rank r takes its r-th contiguous slice. The slices cover every sample exactly
/// once per epoch.
/// </summary>
/// <remarks>
/// The last global batch of an epoch is smaller, or dropped, if the batch size does not divide the number of samples. A batch that is not
/// divisible by the world size is split as evenly as possible: the first ranks take one extra sample, and some ranks may take none.
/// Gradient averaging must therefore weight ranks by their sample counts, as <see cref="Trainer"/> does. Not thread-safe.
/// </remarks>
public sealed class DistributedSampler
{
    private readonly int count;
    private readonly int batchSize;
    private readonly int rank;
    private readonly int worldSize;
    private readonly long seed;
    private readonly bool shuffle;

    // Built on first use: a dataset with its own order never needs an index for every sample.
    private long[]? order;
    private bool isOrdered;

    // Where the epoch goes on with batches of this size, after others.
    private int firstBatch;
    private int firstSample;

    /// <summary>Creates a sampler positioned at epoch 0.</summary>
    /// <param name="count">The number of samples in the data set, 1 or more.</param>
    /// <param name="batchSize">Samples per global batch, over all ranks, 1 or more.</param>
    /// <param name="rank">This rank, from 0 to <paramref name="worldSize"/> - 1.</param>
    /// <param name="worldSize">The number of ranks, 1 or more.</param>
    /// <param name="seed">Seeds the shuffle; the same on every rank.</param>
    /// <param name="shuffle">False keeps the data set's own order in every epoch.</param>
    /// <param name="dropLast">Whether to drop an incomplete last batch.</param>
    /// <exception cref="ArgumentException">Dropping the last batch would leave no batch.</exception>
    public DistributedSampler(
        int count, int batchSize, int rank, int worldSize, long seed = 0, bool shuffle = true, bool dropLast = false)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(count, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(batchSize, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(worldSize, 1);
        ArgumentOutOfRangeException.ThrowIfNegative(rank);
        ArgumentOutOfRangeException.ThrowIfGreaterThanOrEqual(rank, worldSize);
        this.batchSize = batchSize;
        this.rank = rank;
        this.worldSize = worldSize;
        this.seed = seed;
        this.shuffle = shuffle;
        this.count = count;
        Length = dropLast ? count - (count % batchSize) : count;
        if (Length == 0)
        {
            throw new ArgumentException(
                $"{count} samples do not fill one batch of {batchSize}: set dropLast to false, or use a smaller batch", nameof(dropLast));
        }

        SetEpoch(0);
    }

    /// <summary>The number of global batches in an epoch, the last one possibly smaller.</summary>
    public int BatchesPerEpoch => firstBatch + ((Length - firstSample + batchSize - 1) / batchSize);

    /// <summary>The current epoch, which determines the sample order.</summary>
    public int Epoch { get; private set; }

    /// <summary>
    /// The current epoch's sample indices in order. With global batch size B, batch t is the range [t·B, (t+1)·B). Valid until the next
    /// <see cref="SetEpoch"/>.
    /// </summary>
    public ReadOnlyMemory<long> Order
    {
        get
        {
            order ??= new long[count];
            if (!isOrdered)
            {
                for (int i = 0; i < order.Length; i++) order[i] = i;
                // Fisher-Yates. The generator is our own, so that the order never changes with the runtime's version.
                var random = new SplitMix64(seed, Epoch);
                if (shuffle) random.Shuffle<long>(order);
                isOrdered = true;
            }

            return order.AsMemory(0, Length);
        }
    }

    /// <summary>The number of samples in an epoch, without a dropped last batch.</summary>
    public int Length { get; }

    /// <summary>Shuffles the samples for <paramref name="epoch"/>. Epochs may be set in any order.</summary>
    public void SetEpoch(int epoch)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(epoch);
        Epoch = epoch;
        (firstBatch, firstSample, isOrdered) = (0, 0, false);
    }

    /// <summary>
    /// Shuffles for the epoch of <paramref name="position"/>, and lets its next batch begin with the sample that comes next, whatever size
    /// the batches before it had.
    /// </summary>
    internal void GoTo(TrainingPosition position)
    {
        SetEpoch(position.Epoch);
        // A position may name its step alone.
        if (position.Samples == 0 || position.Samples == (long)position.Step * batchSize || position.Samples >= Length) return;
        (firstBatch, firstSample) = (position.Step, (int)position.Samples);
    }

    /// <summary>The number of samples in global batch <paramref name="batch"/>, over all ranks.</summary>
    public int GlobalBatchSize(int batch)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(batch);
        ArgumentOutOfRangeException.ThrowIfGreaterThanOrEqual(batch, BatchesPerEpoch);
        return Math.Min(batchSize, Length - StartOf(batch));
    }

    /// <summary>
    /// Returns the range of <see cref="Order"/> that is this rank's share of global batch <paramref name="batch"/>; it may be empty.
    /// </summary>
    public (int Start, int Count) LocalSlice(int batch)
    {
        (int start, int count) = Split(GlobalBatchSize(batch), worldSize, rank);
        return (StartOf(batch) + start, count);
    }

    // Nobody asks for the samples of those before.
    private int StartOf(int batch) => Math.Max(0, firstSample + ((batch - firstBatch) * batchSize));

    /// <summary>This rank's share of global batch <paramref name="batch"/>.</summary>
    internal SampleRange LocalBatch(int batch)
    {
        (int start, int count) = LocalSlice(batch);
        return new SampleRange(start, count, GlobalBatchSize(batch));
    }

    /// <summary>Returns this rank's sample indices in global batch <paramref name="batch"/>; may be empty.</summary>
    public ReadOnlySpan<long> LocalIndices(int batch)
    {
        (int start, int size) = LocalSlice(batch);
        return Order.Span.Slice(start, size);
    }

    /// <summary>
    /// Part <paramref name="part"/> of <paramref name="length"/> items split into <paramref name="parts"/> contiguous parts, the first ones
    /// one longer where it does not divide.
    /// </summary>
    internal static (int Start, int Count) Split(int length, int parts, int part)
    {
        (int quotient, int remainder) = Math.DivRem(length, parts);
        return ((part * quotient) + Math.Min(part, remainder), quotient + (part < remainder ? 1 : 0));
    }
}
