using Skein.Training.LibTorch.Cuda;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Data;

/// <summary>The samples of one step on this rank, in micro-batches. Disposing it frees what was read before it was needed.</summary>
internal abstract class StepSamples<TBatch> : IDisposable
{
    /// <summary>The samples of this rank; may be 0.</summary>
    public abstract int Count { get; }

    /// <summary>The samples of all ranks.</summary>
    public abstract int GlobalCount { get; }

    /// <summary>Whether the ranks' samples should be alike. Ranges of sorted data are not, so their losses may differ.</summary>
    public virtual bool IsComparable => true;

    /// <summary>Whether <see cref="Read"/> is sure to find a sample beyond the last micro-batch.</summary>
    public virtual bool HasDummy => false;

    /// <summary>The number of micro-batches on this rank.</summary>
    public abstract int MicroBatches { get; }

    /// <summary>The number of micro-batches on the one of so many ranks that has the most.</summary>
    public abstract int MaxMicroBatches(int ranks);

    /// <summary>The number of samples in a micro-batch; beyond the last one, that of what <see cref="Read"/> gives there.</summary>
    public abstract int SizeOf(int index);

    /// <summary>Gives a micro-batch; beyond the last one, some samples that count nothing.</summary>
    public abstract TBatch Read(int index);

    /// <summary>The step after this one; null where it is not known yet.</summary>
    public StepSamples<TBatch>? Next { get; set; }

    /// <summary>Ends when all micro-batches have been read that are read before they are needed, or cannot be.</summary>
    public Task Reading { get; protected set; } = Task.CompletedTask;

    /// <summary>The places of its samples in the data; none where these have no places.</summary>
    public virtual ReadOnlySpan<long> PlacesOf(int index) => [];

    /// <inheritdoc/>
    public virtual void Dispose() { }
}

/// <summary>A part of a global batch, out of a data set.</summary>
/// <param name="data">The data.</param>
/// <param name="device">The model's.</param>
/// <param name="order">The epoch's order.</param>
/// <param name="share">This rank's part of the step. Of a divided dataset, it takes only the samples that it owns.</param>
/// <param name="accumulation">Into how many micro-batches it is cut.</param>
internal sealed class SharedSamples<TBatch>(
    Dataset<TBatch> data, Device device, EpochOrder order, SampleRange share, int accumulation)
    : StepSamples<TBatch>
{
    private readonly long[] indices = OwnedOf(data, IndicesAt(order, share.Start, share.Count));
    private TBatch[] read = [];
    private IReadOnlyList<IDisposable> made = [];
    private CopyStream? copies;
    private CudaEvent? copied;

    public override int Count => indices.Length;

    public ReadOnlySpan<long> Indices => indices;

    public override bool IsComparable => data.RowPartition is null;

    public override bool HasDummy => data.RowPartition is null;

    public override int GlobalCount => share.GlobalBatchSize;

    public override int MicroBatches => Math.Min(accumulation, Count);

    /// <summary>The samples of the rank that has the most; null if the shares are equal.</summary>
    public int? MaxLocalBatch { get; init; }

    public override int MaxMicroBatches(int ranks) =>
        Math.Min(
            accumulation, MaxLocalBatch ?? DistributedSampler.Split(share.GlobalBatchSize, data.RowPartition is null ? ranks : 1, 0).Count);

    public override int SizeOf(int index) => index < MicroBatches ? Slice(index).Count : 1;

    public override TBatch Read(int index)
    {
        if (index >= read.Length)
        {
            // A transform computes in full precision, as it does on a prefetching thread.
            using IDisposable? noAutocast = Autocast.Current?.Suspend();
            return data.Gather(PlacesOf(index), device);
        }

        if (copied is not null) CudaStream.Current(device.index).Wait(copied);
        return read[index];
    }

    public override ReadOnlySpan<long> PlacesOf(int index)
    {
        if (index >= MicroBatches) return PlaceOfDummy();
        (int first, int count) = Slice(index);
        return indices.AsSpan(first, count);
    }

    /// <summary>Returns the samples that a step reads of an undivided dataset of so many: its own, or else one for dummy passes.</summary>
    public static long[] ListNeeded(EpochOrder order, SampleRange share, int count) =>
        share.Count > 0 ? IndicesAt(order, share.Start, share.Count) : IndicesAt(order, Math.Clamp(share.Start - 1, 0, count - 1), 1);

    /// <summary>Begins to read all micro-batches on another thread, and for a GPU on another stream.</summary>
    public void BeginReading()
    {
        (copies = CopyStream.Of(device))?.FollowCompute();
        Reading = copies is null ? Task.Run(ReadAll) : Task.Run(() => copied = copies.Run(ReadAll));
    }

    public override void Dispose()
    {
        copies?.FollowComputeUnlessFailed();
        copied?.Dispose();
        foreach (IDisposable tensor in made) tensor.Dispose();
        base.Dispose();
    }

    // A sample of the same step, so that the dummy gives no gradient to a parameter that the step does not use, such as an idle expert.
    private ReadOnlySpan<long> PlaceOfDummy()
    {
        if (Count > 0) return indices.AsSpan(0, 1);
        if (data.RowPartition is not null) return (long[])[data.Owned.First];
        return ListNeeded(order, share, data.Count);
    }

    private void ReadAll()
    {
        using var alone = IntraOpThreads.Use(1);
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        TBatch[] batches = [.. Enumerable.Range(0, MicroBatches).Select(Read)];
        // They have to outlive this thread's scope.
        made = scope.DisposablesView;
        scope.Detach(made);
        read = batches;
    }

    private (int First, int Count) Slice(int index) => DistributedSampler.Split(Count, MicroBatches, index);

    private static long[] OwnedOf(Dataset<TBatch> data, long[] samples) =>
        data.RowPartition is null ? samples : samples[..data.KeepLocal(samples)];

    private static long[] IndicesAt(EpochOrder order, int start, int count)
    {
        var samples = new long[count];
        if (count > 0) order(start, samples);
        return samples;
    }
}

/// <summary>The samples that the streams of the ranks have given for a step.</summary>
/// <param name="batches">This rank's, one a micro-batch; may be none.</param>
/// <param name="globalCount">The samples of all ranks.</param>
/// <param name="maxBatches">The number of micro-batches on the rank that has the most.</param>
/// <param name="last">One that was used before, for passes that count nothing; null where this rank has had none.</param>
internal sealed class StreamedSamples<TBatch>(
    IReadOnlyList<ReadBatch<TBatch>> batches, int globalCount, int maxBatches, ReadBatch<TBatch>? last) : StepSamples<TBatch>
{
    public override int Count { get; } = batches.Sum(static batch => batch.Size);

    public override int GlobalCount => globalCount;

    public override bool HasDummy => last is not null || batches.Count > 0;

    public override int MicroBatches => batches.Count;

    public override int MaxMicroBatches(int ranks) => maxBatches;

    public override int SizeOf(int index) => At(index).Size;

    public override TBatch Read(int index) => At(index).Batch;

    private ReadBatch<TBatch> At(int index) => index < batches.Count
        ? batches[index]
        : last ?? (batches is [var first, ..] ? first : null) ?? throw new InvalidOperationException(
            "this rank's data stream is empty: every rank needs at least one batch to participate in the collectives");
}

/// <summary>A whole step's batch that the caller has collated. Its loss is a mean, so it counts as one sample.</summary>
internal sealed class GivenBatch<TBatch> : StepSamples<TBatch>
{
    public TBatch Batch { get; set; } = default!;

    public override int Count => 1;

    public override int GlobalCount => 1;

    public override int MicroBatches => 1;

    public override int MaxMicroBatches(int ranks) => 1;

    public override int SizeOf(int index) => 1;

    public override TBatch Read(int index) => Batch;
}
