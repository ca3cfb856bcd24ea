using System.Collections.Concurrent;
using TorchSharp;
using TorchSharp.Modules;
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
    protected internal virtual EpochOrder? Shuffle(long seed, int epoch) => null;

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

    /// <summary>The samples that each rank holds; null if this one holds all.</summary>
    internal virtual Division? Division => null;

    /// <summary>The indices that this rank can gather; possibly none.</summary>
    internal (int First, int Count) Owned => Division is { } division ? division.RangeOf(division.Rank) : (0, Count);

    /// <summary>True if a batch is only copied, so that nothing is gained by reading ahead.</summary>
    internal virtual bool IsInMemory => false;

    /// <summary>True if an in-memory batch may draw random numbers, so that prefetching it for a GPU would change the results.</summary>
    internal virtual bool MayBeRandom => true;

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
            var inSource = new long[samples.Length];
            for (int i = 0; i < inSource.Length; i++) inSource[i] = indices[samples[i]];
            return source.Gather(inSource, device);
        }

        protected internal override Dataset<TBatch> ForEpoch(long seed, int epoch) => new Part(source.ForEpoch(seed, epoch), indices);

        internal override Division? Division => source.Division?.Among(indices);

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

        internal override bool IsInMemory => source.IsInMemory;

        internal override bool MayBeRandom => source.MayBeRandom;

        public override TBatch Gather(ReadOnlySpan<long> samples, Device device) => source.Gather(samples, device);
    }

    private sealed class Selected<TOther>(Dataset<TBatch> source, Func<TBatch, TOther> transform) : Dataset<TOther>
    {
        public override int Count => source.Count;

        public override TOther Gather(ReadOnlySpan<long> samples, Device device) => transform(source.Gather(samples, device));

        protected internal override EpochOrder? Shuffle(long seed, int epoch) => source.Shuffle(seed, epoch);

        protected internal override Dataset<TOther> ForEpoch(long seed, int epoch) => source.ForEpoch(seed, epoch).Select(transform);

        internal override Division? Division => source.Division;

        internal override bool IsOfThisRank => source.IsOfThisRank;

        internal override string Digest() => source.Digest();

        internal override uint? Fingerprint() => source.Fingerprint();
    }
}

/// <summary>Factory methods that create a <see cref="Dataset{TBatch}"/> from a list or a TorchSharp data loader.</summary>
public static class Dataset
{
    /// <summary>Creates a dataset from a list of samples, which may differ in length, and a collate function.</summary>
    /// <param name="samples">One or more. Read by several threads at once.</param>
    /// <param name="collate">Makes a batch on the given device, by padding for example. Called by several threads at once.</param>
    public static Dataset<TBatch> Of<TSample, TBatch>(IReadOnlyList<TSample> samples, Func<IReadOnlyList<TSample>, Device, TBatch> collate)
    {
        ArgumentNullException.ThrowIfNull(samples);
        ArgumentNullException.ThrowIfNull(collate);
        return new Collated<TSample, TBatch>(samples.Count, i => samples[checked((int)i)], collate);
    }

    /// <summary>
    /// Creates a dataset from the samples and collate function of a TorchSharp data loader. The loader's batch size, order and sampler are
    /// ignored, because the trainer shards each batch across the ranks.
    /// </summary>
    /// <param name="loader">The loader; the caller remains responsible for disposing it.</param>
    /// <param name="readers">
    /// The number of threads that read a batch's samples, 1 or more. With more than 1, the loader's dataset must be thread-safe.
    /// </param>
    public static Dataset<TBatch> Of<TSample, TBatch>(DataLoader<TSample, TBatch> loader, int readers = 1)
    {
        ArgumentNullException.ThrowIfNull(loader);
        ArgumentOutOfRangeException.ThrowIfLessThan(readers, 1);
        var reading = new Lock();
        return new Collated<TSample, TBatch>(
            loader.dataset.Count, readers == 1 ? ReadAlone : loader.dataset.GetTensor,
            (samples, device) => loader.collate_fn(samples, device), readers);

        TSample ReadAlone(long index)
        {
            lock (reading) return loader.dataset.GetTensor(index);
        }
    }

    private sealed class Collated<TSample, TBatch>(
        long count, Func<long, TSample> read, Func<IReadOnlyList<TSample>, Device, TBatch> collate, int readers = 1) : Dataset<TBatch>
    {
        public override int Count { get; } = count is > 0 and <= int.MaxValue
            ? (int)count
            : throw new ArgumentException(
                $"the dataset has {count} samples, but must have between 1 and {int.MaxValue}", nameof(count));

        public override TBatch Gather(ReadOnlySpan<long> samples, Device device)
        {
            if (readers > 1) return collate(ReadTogether(samples.ToArray()), device);
            var rows = new TSample[samples.Length];
            for (int i = 0; i < rows.Length; i++) rows[i] = read(samples[i]);
            return collate(rows, device);
        }

        private TSample[] ReadTogether(long[] samples)
        {
            var rows = new TSample[samples.Length];
            var made = new ConcurrentBag<IDisposable>();
            Parallel.For(0, rows.Length, new ParallelOptions { MaxDegreeOfParallelism = readers }, i =>
            {
                using DisposeScope own = NewDisposeScope();
                using var noGradient = no_grad();
                rows[i] = read(samples[i]);
                IReadOnlyList<IDisposable> tensors = own.DisposablesView;
                own.Detach(tensors);
                foreach (IDisposable tensor in tensors) made.Add(tensor);
            });

            // A scope belongs to a thread: whoever has asked for the batch frees them with it.
            using DisposeScope scope = NewDisposeScope();
            scope.Attach(made);
            scope.MoveToOuter(made);
            return rows;
        }
    }
}
