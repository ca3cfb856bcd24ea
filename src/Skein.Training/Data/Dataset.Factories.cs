using System.Collections.Concurrent;
using System.Runtime.InteropServices;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Data;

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
    /// Creates a dataset from the samples that a TorchSharp data loader's sampler selects, and its collate function. The sampler must
    /// select the same samples on every rank. The trainer shuffles and shards the batches itself. Unless its
    /// <c>BatchSize</c> is set, it takes the loader's as the global batch size.
    /// </summary>
    /// <param name="loader">The loader; the caller remains responsible for disposing it.</param>
    /// <param name="readers">
    /// The number of threads that read a batch's samples, 1 or more. With more than 1, the loader's dataset must be thread-safe.
    /// </param>
    /// <exception cref="ArgumentException">The sampler is empty, or has an index outside the dataset.</exception>
    /// <exception cref="NotSupportedException">
    /// The sampler is endless, or selects other samples each time: use <see cref="Dataset{TBatch}.Weighted"/>.
    /// </exception>
    public static Dataset<TBatch> Of<TSample, TBatch>(DataLoader<TSample, TBatch> loader, int readers = 1)
    {
        ArgumentNullException.ThrowIfNull(loader);
        ArgumentOutOfRangeException.ThrowIfLessThan(readers, 1);
        var reading = new Lock();
        var all = new Collated<TSample, TBatch>(
            loader.dataset.Count, readers == 1 ? ReadAlone : loader.dataset.GetTensor,
            (samples, device) => loader.collate_fn(samples, device), readers, loader.batch_size);
        return LoaderSampler.Read(loader.sampler, all.Count) is { } indices ? new Sampled<TBatch>(all, indices) : all;

        TSample ReadAlone(long index)
        {
            lock (reading) return loader.dataset.GetTensor(index);
        }
    }

    private sealed class Sampled<TBatch>(Dataset<TBatch> all, long[] indices) : Dataset<TBatch>
    {
        private readonly Dataset<TBatch> selected = all.Subset(indices);
        private readonly uint checksum = (uint)Skein.Training.Replication.Fingerprint.Of(MemoryMarshal.AsBytes(indices.AsSpan()));

        public override int Count => selected.Count;

        internal override int? LoaderBatchSize => all.LoaderBatchSize;

        public override TBatch Gather(ReadOnlySpan<long> samples, Device device) => selected.Gather(samples, device);

        internal override string Digest() => $"a loader whose sampler has the checksum {checksum:x8}";

        internal override uint? Fingerprint() => checksum;
    }

    private sealed class Collated<TSample, TBatch>(
        long count, Func<long, TSample> read, Func<IReadOnlyList<TSample>, Device, TBatch> collate, int readers = 1,
        int? batchSize = null) : Dataset<TBatch>
    {
        public override int Count { get; } = count is > 0 and <= int.MaxValue
            ? (int)count
            : throw new ArgumentException(
                $"the dataset has {count} samples, but must have between 1 and {int.MaxValue}", nameof(count));

        internal override int? LoaderBatchSize => batchSize > 0 ? batchSize : null;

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

            // A dispose scope belongs to one thread, so the caller frees these tensors with the batch.
            using DisposeScope scope = NewDisposeScope();
            scope.Attach(made);
            scope.MoveToOuter(made);
            return rows;
        }
    }
}
