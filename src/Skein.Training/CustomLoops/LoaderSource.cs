using System.Runtime.InteropServices;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// One pass of <see cref="DistributedLoop"/> over a TorchSharp <c>DataLoader</c>, in the same sample order as a <see cref="Trainer"/>. A
/// <c>DistributedSampler</c> defines the global batches. For each batch, a temporary loader reads only this rank's samples, with the
/// threads, collate function and batch lifetime of the program's loader.
/// </summary>
/// <remarks>
/// For each iteration, the loop calls <see cref="MoveTo"/> to select the global batch, <see cref="BeginBatch"/> for its size, and
/// <see cref="Read"/> for this rank's slice of it. Their <see cref="LoopLevel"/> is the loop's progress: the index of the batch, and the
/// number of samples before it.
/// </remarks>
internal sealed class LoaderSource<TSample, TBatch>(LoopBatches batches, DataLoader<TSample, TBatch> loader, LoopCall call)
    : LoopBatchSource<TBatch>(batches, call)
{
    private DistributedSampler? sampler;
    // The samples that the loader's own sampler selects, and whether it shuffles them.
    private LoaderOrder order;
    // Owns the current batch, which must stay valid until the next move.
    private IEnumerator<TBatch>? enumerator;
    // Null without prefetching.
    private BatchPrefetcher<TBatch>? prefetcher;
    private bool hasBegunFirstBatch;

    // A hash of the pass's sample count, order and seed.
    private long fingerprint;
    private int batchIndex;

    // The rows of a TensorDataset need no loading, and a check must be able to repeat its runs.
    private bool MayPrefetch => Job.Prefetches && loader.dataset is not TensorDataset && Job.Probe is null;

    private Device? ModelDevice => Job.Models.All[0].Parameters.FirstOrDefault()?.device;

    public override bool MoveTo(LoopLevel level)
    {
        enumerator?.Dispose();
        enumerator = null;
        if (loader.Count == 0 || loader.dataset.Count == 0) return false;
        if (sampler is null && Job.Checkpoints is not null) level.Content = DataSummaries.OfDataset(loader.dataset);
        sampler ??= CreateSampler();
        if (sampler is null) return false;
        int index = checked((int)level.Index);
        // A restore jumps to a batch. It needs the sample count too, because earlier batches may have had another size.
        bool isSequential = index == batchIndex + 1 && level.HasIterated;
        if (!isSequential) sampler.GoTo(new() { Epoch = sampler.Epoch, Step = index, Samples = level.Samples });
        batchIndex = index;
        level.Length = sampler.BatchesPerEpoch;
        level.Fingerprint = fingerprint;
        return level.Samples < sampler.Length && batchIndex < sampler.BatchesPerEpoch;
    }

    public override void Dispose()
    {
        prefetcher?.Dispose();
        enumerator?.Dispose();
        base.Dispose();
    }

    protected override int BeginBatch(LoopLevel level)
    {
        if (!hasBegunFirstBatch && level.Index == 0) CompareLoaderWithOtherRanks();
        if (!hasBegunFirstBatch && MayPrefetch) prefetcher = new(Load, ModelDevice ?? CPU, loader.dataset.GetTensor, loader.collate_fn);
        hasBegunFirstBatch = true;
        return sampler!.GlobalBatchSize(batchIndex);
    }

    protected override TBatch Read(int start, BatchSizes sizes)
    {
        // The first batch shows whether several threads draw random numbers, as for augmentation, which a resume could not repeat.
        bool checksGenerator = batchIndex == 0 && loader.num_workers > 1 && Job.Generation.IsRestorable;
        using Tensor? rngBefore = checksGenerator ? random.get_rng_state() : null;
        long[] indices = ListIndices(batchIndex, start, sizes);
        enumerator = prefetcher?.Load(indices) ?? Load(indices);
        using Tensor? rngAfter = rngBefore is null ? null : random.get_rng_state();
        if (rngAfter is not null && !rngAfter.bytes.SequenceEqual(rngBefore!.bytes))
        {
            Job.Warn("the loader's threads draw from torch's generator in a varying order, so no run or resume can be repeated exactly: "
                + "for that, use num_worker: 1");
        }

        if (prefetcher is { MayDraw: true })
        {
            Job.Warn($"Prefetch has no effect on the loader of {loader.dataset.GetType().Name}, whose code can draw from torch's "
                + "generator, so that a resume could not repeat the draws: augment the batch in the loop's body instead");
        }

        bool hasNext = batchIndex + 1 < sampler!.BatchesPerEpoch;
        if (prefetcher is { MayDraw: false } && hasNext) PrefetchNext(isWhole: sizes.Local == sizes.Global);
        return enumerator.Current;
    }

    protected override double EstimateSamples(LoopLevel level, LoopPass seen) => sampler?.Length ?? 0;

    private long[] ListIndices(int batch, int start, BatchSizes sizes)
    {
        // A rank without samples reads one as a dummy, so that it runs the same code as the other ranks.
        long[] indices = sampler!.LocalIndices(batch).Slice(start, Math.Max(1, sizes.Local)).ToArray();
        // If the loader's sampler selects a subset, the indices so far are positions in that subset.
        if (order.Indices is { } selected) indices = Array.ConvertAll(indices, position => selected[position]);
        if (Job.Probe is { ReversesBatches: true }) Array.Reverse(indices);
        return indices;
    }

    private void PrefetchNext(bool isWhole)
    {
        int samples = sampler!.GlobalBatchSize(batchIndex + 1);
        (int start, BatchSizes sizes) = isWhole ? (0, new BatchSizes(samples, samples)) : Batches.Split(samples);
        prefetcher!.Prefetch(ListIndices(batchIndex + 1, start, sizes));
    }

    private IEnumerator<TBatch> Load(long[] indices)
    {
        IEnumerator<TBatch> owner = CreateLocalLoader(indices).GetEnumerator();
        owner.MoveNext();
        return owner;
    }

    private IEnumerable<TBatch> CreateLocalLoader(long[] indices)
    {
        if (loader is IterableDataLoader { dataset: TensorDataset tensors })
        {
            return (IEnumerable<TBatch>)TensorRows.Read(tensors, indices, ChooseDevice(), loader.DisposeBatch);
        }

        // A check must be able to repeat the random numbers of an augmentation.
        int threads = Job.Probe is null ? loader.num_workers : 1;
        return new DataLoader<TSample, TBatch>(
            loader.dataset, indices.Length, Collate, indices, ChooseDevice(), threads, drop_last: false,
            loader.DisposeBatch, disposeDataset: false);
    }

    // TorchSharp's own function copies from pageable memory, which makes the host wait for the GPU's earlier steps.
    private TBatch Collate(IEnumerable<TSample> samples, Device device)
    {
        bool uploads = device.type == DeviceType.CUDA && loader is DataLoader or IterableDataLoader && BatchParts.IsOnHost(samples.First());
        return uploads ? (TBatch)BatchParts.Upload(loader.collate_fn(samples, CPU), device)! : loader.collate_fn(samples, device);
    }

    // If the program's loader names "cuda" or "cuda:0", the batches belong on the GPU that the model has moved to.
    private Device ChooseDevice()
    {
        if (loader.Device is not { type: DeviceType.CUDA, index: <= 0 }) return loader.Device;
        return ModelDevice is { type: DeviceType.CUDA } gpu ? gpu : loader.Device;
    }

    /// <summary>Creates the sampler of this pass's global batches; null if the pass has no batch.</summary>
    private DistributedSampler? CreateSampler()
    {
        int count = checked((int)loader.dataset.Count);
        const string remedy = "let it draw a limited number of samples from torch's own generator, as with torch.multinomial";
        // The loader's sampler is enumerated several times. A random one must select the same samples each time, and on every rank.
        order = LoaderSampler.ReadOrder(loader.sampler, count, rewind: () => Job.Position.SeedCommonAt(-1), remedy);
        count = order.Indices?.Length ?? count;
        if (loader.drop_last && count < loader.batch_size) return null;
        long seed = order.Seed ?? Job.Position.Seed;
        // The sampler yields global batches, which are split later, because the world size may change during the pass.
        var globalSampler = new DistributedSampler(count, loader.batch_size, rank: 0, worldSize: 1, seed, order.Shuffles, loader.drop_last);
        globalSampler.SetEpoch(Job.Position.TrainedPasses);
        long[] layout = [count, order.Shuffles ? 1 : 0, seed, .. order.Indices ?? []];
        fingerprint = (long)Fingerprint.Of(MemoryMarshal.AsBytes(layout.AsSpan()));
        return globalSampler;
    }

    private void CompareLoaderWithOtherRanks()
    {
        long[] sizes = [sampler!.Length, loader.batch_size, loader.drop_last ? 1 : 0];
        Batches.Comparison.CompareLoaders(loader.dataset, (uint)fingerprint, sizes);
    }
}
