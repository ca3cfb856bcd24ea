using System.Collections.Concurrent;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Data;

/// <summary>
/// Samples in any order, which a <see cref="Trainer{TBatch}"/> takes together as batches. Derive from it for data that lie in files, or use
/// one of the functions of <see cref="Dataset"/>.
/// </summary>
/// <typeparam name="TBatch">Some samples at once: a tensor, a tuple, a dictionary, a record of one's own.</typeparam>
public abstract class Dataset<TBatch>
{
    /// <summary>The number of samples, 1 or more.</summary>
    public abstract int Count { get; }

    /// <summary>
    /// Returns the samples at some places as one batch, of new tensors. Several threads may call it at once, and before the batch is
    /// needed; so random numbers, as for augmentation, have to come from a generator of the data's own.
    /// </summary>
    /// <param name="samples">Their places, from 0 to <see cref="Count"/> - 1; one or more.</param>
    /// <param name="device">Where the model is.</param>
    public abstract TBatch Gather(ReadOnlySpan<long> samples, Device device);

    /// <summary>
    /// The same samples, of which each batch goes through <paramref name="transform"/>: features and labels together, for example.
    /// </summary>
    public Dataset<TOther> Select<TOther>(Func<TBatch, TOther> transform)
    {
        ArgumentNullException.ThrowIfNull(transform);
        return new Selected<TOther>(this, transform);
    }

    /// <summary>
    /// The same samples as this rank's own: the others bring different ones, in any number. Ranks that hold parts of one copy of a model
    /// bring the same. An epoch is then as long as all shares together; every rank takes as many samples a step, so that those of a small
    /// share are seen more often than those of a large one. An evaluation counts each sample once.
    /// </summary>
    public Dataset<TBatch> OfThisRank() => new Shard(this);

    /// <summary>True if the other ranks have different samples.</summary>
    internal virtual bool IsOfThisRank => false;

    /// <summary>True if a batch is only copied, so that nothing is gained by reading ahead.</summary>
    internal virtual bool IsInMemory => false;

    /// <summary>Returns what ranks that hold the same data have in common, besides their number.</summary>
    internal virtual string Digest() => "";

    private sealed class Shard(Dataset<TBatch> source) : Dataset<TBatch>
    {
        public override int Count => source.Count;

        internal override bool IsOfThisRank => true;

        internal override bool IsInMemory => source.IsInMemory;

        public override TBatch Gather(ReadOnlySpan<long> samples, Device device) => source.Gather(samples, device);
    }

    private sealed class Selected<TOther>(Dataset<TBatch> source, Func<TBatch, TOther> transform) : Dataset<TOther>
    {
        public override int Count => source.Count;

        public override TOther Gather(ReadOnlySpan<long> samples, Device device) => transform(source.Gather(samples, device));

        internal override bool IsOfThisRank => source.IsOfThisRank;

        internal override string Digest() => source.Digest();
    }
}

/// <summary>Makes a <see cref="Dataset{TBatch}"/> of what there is.</summary>
public static class Dataset
{
    /// <summary>Samples in a list, of any length each: <paramref name="collate"/> puts some of them together.</summary>
    /// <param name="samples">One or more. Read by several threads at once.</param>
    /// <param name="collate">Makes a batch on the given device, by padding for example. Called by several threads at once.</param>
    public static Dataset<TBatch> Of<TSample, TBatch>(IReadOnlyList<TSample> samples, Func<IReadOnlyList<TSample>, Device, TBatch> collate)
    {
        ArgumentNullException.ThrowIfNull(samples);
        ArgumentNullException.ThrowIfNull(collate);
        return new Collated<TSample, TBatch>(samples.Count, i => samples[checked((int)i)], collate);
    }

    /// <summary>
    /// The samples of a loader of TorchSharp, put together as it does. Its batch size, order and sampler are the trainer's to choose, which
    /// gives every rank its part of each batch.
    /// </summary>
    /// <param name="loader">Stays the caller's to dispose.</param>
    /// <param name="readers">
    /// The number of threads that read the samples of a batch, 1 or more. With 1 a sample is read when the one before it has been; with
    /// more, its data set has to allow several calls at once.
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
