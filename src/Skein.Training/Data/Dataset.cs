using static TorchSharp.torch;

namespace Skein.Training.Data;

/// <summary>
/// A map-style (random-access) dataset from which a <see cref="Trainer{TBatch}"/> gathers batches. Derive from it for data stored in files,
/// or use a factory method of <see cref="Dataset"/>.
/// </summary>
/// <typeparam name="TBatch">The batch type, such as a tensor, tuple, dictionary or custom record.</typeparam>
public abstract class Dataset<TBatch>
{
    /// <summary>The number of samples, 1 or more.</summary>
    public abstract int Count { get; }

    /// <summary>
    /// A checksum of all samples, if one is known. Ranks with different checksums refuse to train together, and resuming warns if it has
    /// changed since the checkpoint.
    /// </summary>
    public uint? Checksum { get; init; }

    /// <summary>
    /// A digest of the preprocessing that was fitted to the samples, or null. A trainer refuses to resume a checkpoint that was saved with
    /// another, because its weights would misread the features. Set it before the first fit.
    /// </summary>
    public string? PreprocessingDigest { get; set; }

    /// <summary>
    /// Collates the samples at the given indices into one batch of new tensors. Prefetching calls this early and from several threads at
    /// once, so random augmentation must use the dataset's own generator.
    /// </summary>
    /// <param name="samples">One or more sample indices, from 0 to <see cref="Count"/> - 1.</param>
    /// <param name="device">The device to create the batch on.</param>
    public abstract TBatch Gather(ReadOnlySpan<long> samples, Device device);

    /// <summary>Returns a dataset that applies <paramref name="transform"/> to each batch of this one.</summary>
    public Dataset<TOther> Select<TOther>(Func<TBatch, TOther> transform)
    {
        ArgumentNullException.ThrowIfNull(transform);
        return new Selected<TOther>(this, transform);
    }

    /// <summary>Returns the samples at the given indices as a dataset, like PyTorch's <c>Subset</c>.</summary>
    /// <param name="samples">One or more indices, from 0 to <see cref="Count"/> - 1.</param>
    public virtual Dataset<TBatch> Subset(ReadOnlySpan<long> samples) => new Part(this, CheckedIndices(samples));

    /// <summary>
    /// Returns this dataset with sample weights, like PyTorch's <c>WeightedRandomSampler</c>. Each epoch of a fit draws <see cref="Count"/>
    /// samples with replacement. The draws depend only on the trainer's seed, the epoch and the weights, so they are the same on any number
    /// of ranks and after a resume. Evaluation and prediction read each sample once.
    /// </summary>
    /// <param name="weights">One weight per sample: finite, 0 or more, and not all 0. They need not sum to 1.</param>
    /// <exception cref="ArgumentException">The weights are not such.</exception>
    /// <exception cref="NotSupportedException">The samples are divided among the ranks.</exception>
    public Dataset<TBatch> Weighted(ReadOnlySpan<double> weights)
    {
        if (weights.Length != Count) throw new ArgumentException($"got {weights.Length} weights for {Count} samples", nameof(weights));
        return RowPartition is null
            ? new WeightedSamples(this, new SampleWeights(weights.ToArray())) { PreprocessingDigest = PreprocessingDigest }
            : throw new NotSupportedException("each rank holds only its part of this dataset: load all of it on every rank to weight it");
    }

    /// <summary>
    /// Returns this dataset marked as the local rank's shard, so that the trainer does not shard it again. Shards may differ in size, but
    /// ranks that hold parts of one model replica must supply the same samples. An epoch is as long as all shards combined. Every rank
    /// takes the same number of samples per step, so samples in a small shard repeat more often. Evaluation counts each sample once.
    /// </summary>
    public Dataset<TBatch> OfThisRank() => new Shard(this);

    /// <summary>
    /// Returns the order in which a shuffling trainer reads an epoch. Override it for data that is slow to read at random, for example to
    /// shuffle blocks. The order must be a permutation that depends only on the arguments, so that it is the same on every rank.
    /// </summary>
    /// <param name="seed">The trainer's seed.</param>
    /// <param name="epoch">The epoch, from 0.</param>
    /// <returns>The order; null (the default) for a uniform shuffle, which takes 8 bytes per sample.</returns>
    internal virtual EpochOrder? Shuffle(long seed, int epoch) => null;

    /// <summary>
    /// Returns the dataset that a trainer reads in one epoch; evaluation reads this one. Override it for random augmentation that is the
    /// same on any number of ranks and after a resume: derive the random numbers from the arguments and the sample's index.
    /// </summary>
    /// <param name="seed">The trainer's seed.</param>
    /// <param name="epoch">The epoch, from 0.</param>
    /// <returns>A dataset with the same samples in the same order. Default: this one.</returns>
    protected internal virtual Dataset<TBatch> ForEpoch(long seed, int epoch) => this;

    /// <summary>True if the other ranks have different samples.</summary>
    internal virtual bool IsOfThisRank => false;

    /// <summary>The batch size of the TorchSharp loader that the samples come from; null if there is none.</summary>
    internal virtual int? LoaderBatchSize => null;

    /// <summary>The weights with which a fit draws the samples; null if it takes each once.</summary>
    internal virtual SampleWeights? Weights => null;

    /// <summary>The samples that each rank holds; null if this one holds all.</summary>
    internal virtual RowPartition? RowPartition => null;

    /// <summary>True if each range of the <see cref="RowPartition"/> is known to be a fair sample of the data.</summary>
    internal bool HasRepresentativeShards { get; init; }

    /// <summary>True if several ranks would divide the samples, given a strategy that allows it.</summary>
    internal bool IsLarge { get; set; }

    /// <summary>The indices that this rank can gather; possibly none.</summary>
    internal (int First, int Count) Owned => RowPartition is { } partition ? partition.RangeOf(partition.Rank) : (0, Count);

    /// <summary>True if a batch is only copied, so that nothing is gained by reading ahead.</summary>
    internal virtual bool IsInMemory => false;

    /// <summary>True if an in-memory batch may draw random numbers, so that prefetching it for a GPU would change the results.</summary>
    internal virtual bool MayBeRandom => true;

    /// <summary>
    /// The error of a sample that could not be read, and for which another stood in; or null. After their current step, all ranks then
    /// save a checkpoint and throw it.
    /// </summary>
    internal virtual Exception? DeferredError => null;

    /// <summary>Moves the samples that this rank trains on to the front, in their order, and returns their number.</summary>
    internal virtual int KeepLocal(Span<long> samples)
    {
        (int first, int count) = Owned;
        int kept = 0;
        foreach (long sample in samples)
        {
            samples[kept] = sample;
            kept += (ulong)(sample - first) < (ulong)count ? 1 : 0;
        }

        return kept;
    }

    /// <summary>Returns what ranks that hold the same data have in common, besides their number.</summary>
    internal virtual string Digest() => Checksum is { } sum ? $"samples with checksum {sum:x8}" : "";

    /// <summary>Returns a checksum that shows whether the data changed between two runs; null if only the count is known.</summary>
    internal virtual uint? Fingerprint() => Checksum;

    private protected long[] CheckedIndices(ReadOnlySpan<long> samples) => samples.IsEmpty || samples.ContainsAnyExceptInRange(0, Count - 1)
        ? throw new ArgumentException($"a subset needs at least one sample, and indices from 0 to {Count - 1}", nameof(samples))
        : samples.ToArray();

    private sealed class Part(Dataset<TBatch> source, long[] indices) : Dataset<TBatch>
    {
        public override int Count => indices.Length;

        public override TBatch Gather(ReadOnlySpan<long> samples, Device device)
        {
            // A rank that holds none of these samples asks only for a dummy, which must be a sample that it does hold.
            if (source.RowPartition is not null && Owned.Count == 0) return source.Gather([source.Owned.First], device);
            var inSource = new long[samples.Length];
            for (int i = 0; i < inSource.Length; i++) inSource[i] = indices[samples[i]];
            return source.Gather(inSource, device);
        }

        protected internal override Dataset<TBatch> ForEpoch(long seed, int epoch) => new Part(source.ForEpoch(seed, epoch), indices);

        internal override RowPartition? RowPartition => source.RowPartition?.Among(indices);

        internal override int? LoaderBatchSize => source.LoaderBatchSize;

        internal override SampleWeights? Weights => source.Weights?.Among(indices);

        internal override bool IsOfThisRank => source.IsOfThisRank;

        internal override bool IsInMemory => source.IsInMemory;

        internal override bool MayBeRandom => source.MayBeRandom;

        internal override string Digest() => source.Digest();

        internal override uint? Fingerprint() => source.Fingerprint();
    }

    private sealed class Shard(Dataset<TBatch> source) : Dataset<TBatch>
    {
        public override int Count => source.Count;

        protected internal override Dataset<TBatch> ForEpoch(long seed, int epoch) => source.ForEpoch(seed, epoch).OfThisRank();

        internal override bool IsOfThisRank => true;

        internal override int? LoaderBatchSize => source.LoaderBatchSize;

        internal override SampleWeights? Weights => source.Weights;

        internal override bool IsInMemory => source.IsInMemory;

        internal override bool MayBeRandom => source.MayBeRandom;

        public override TBatch Gather(ReadOnlySpan<long> samples, Device device) => source.Gather(samples, device);
    }

    private sealed class WeightedSamples(Dataset<TBatch> source, SampleWeights weights) : Dataset<TBatch>
    {
        public override int Count => source.Count;

        public override TBatch Gather(ReadOnlySpan<long> samples, Device device) => source.Gather(samples, device);

        protected internal override Dataset<TBatch> ForEpoch(long seed, int epoch) => source.ForEpoch(seed, epoch);

        internal override int? LoaderBatchSize => source.LoaderBatchSize;

        internal override SampleWeights Weights => weights;

        internal override bool IsOfThisRank => source.IsOfThisRank;

        internal override bool IsInMemory => source.IsInMemory;

        internal override bool MayBeRandom => source.MayBeRandom;

        internal override string Digest() => $"{source.Digest()} with weights of checksum {weights.Checksum:x8}".TrimStart();

        internal override uint? Fingerprint() => weights.Checksum ^ (source.Fingerprint() ?? 0);
    }

    private sealed class Selected<TOther>(Dataset<TBatch> source, Func<TBatch, TOther> transform) : Dataset<TOther>
    {
        public override int Count => source.Count;

        public override TOther Gather(ReadOnlySpan<long> samples, Device device) => transform(source.Gather(samples, device));

        internal override EpochOrder? Shuffle(long seed, int epoch) => source.Shuffle(seed, epoch);

        protected internal override Dataset<TOther> ForEpoch(long seed, int epoch) => source.ForEpoch(seed, epoch).Select(transform);

        internal override RowPartition? RowPartition => source.RowPartition;

        internal override int? LoaderBatchSize => source.LoaderBatchSize;

        internal override SampleWeights? Weights => source.Weights;

        internal override bool IsOfThisRank => source.IsOfThisRank;

        internal override string Digest() => source.Digest();

        internal override uint? Fingerprint() => source.Fingerprint();
    }
}
