using System.Numerics;
using System.Runtime.CompilerServices;
using Skein.Collectives;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Implements <c>Batches</c> and <c>Batch</c> of <see cref="DistributedLoop"/>: splits each global batch among the ranks. It also compares
/// checksums, to verify that all ranks split the same batches.
/// </summary>
/// <remarks>
/// Every rank runs the same program, and so produces the same global batch, of which it keeps one slice. <c>Batches</c> calls
/// <c>Enumerate</c> with a loader or a sequence, and <c>Batch</c> calls <see cref="Draw"/> with a function that creates one batch. A rank
/// whose slice is empty gets a <em>dummy</em> sample without weight, so that it runs the same code as the others.
/// </remarks>
internal sealed class LoopBatches(
    LoopJob job, LoopNegotiator negotiator, LoopRecovery recovery, LoopIterations iterations, LoopResults results)
{
    private readonly ConditionalWeakTable<object, StrongBox<uint>> firstSampleChecksums = [];

    // For WarnIfBatchesRepeat: the number of batches that it has seen, and the first checksum if that repeats the run's first batch.
    private int watchedDraws;
    private long? repeatedChecksum;
    private bool hasReportedDimension;

    public LoopJob Job => job;

    public LoopResults Results => results;

    public IEnumerable<TBatch> Enumerate<TSample, TBatch>(DataLoader<TSample, TBatch> loader) =>
        iterations.Run(LoopKind.Batches, () => new LoaderSource<TSample, TBatch>(this, loader));

    public IEnumerable<TBatch> Enumerate<TBatch>(IEnumerable<TBatch> source, int? dimension)
    {
        // The program may pass its DataLoader as a plain IEnumerable.
        if (source is DataLoader<TBatch, TBatch> loader && dimension is null or 0) return Enumerate(loader);
        return iterations.Run(LoopKind.Batches, () => new SequenceSource<TBatch>(this, source, dimension));
    }

    /// <summary>Calls the program's function for a global batch, and returns this rank's slice along a dimension.</summary>
    public TBatch Draw<TBatch>(Func<TBatch> draw, int? dimension)
    {
        recovery.EnsureAttached();
        LoopLevel level = job.Position.Current;
        int drawNumber = ++level.Draws;
        // All ranks draw the global batch with the same random numbers, and then continue with different numbers.
        job.Position.SeedCommon(drawNumber);
        TBatch batch = draw();
        job.Position.SeedLocal(job.Group.Rank, drawNumber);

        // A checksum makes the host wait for the GPU, so the comparisons become exponentially rarer.
        if (IsCompared(level.Index) && IsCompared(drawNumber - 1)) CompareBatch(batch);
        if (watchedDraws < 2 && level is { Kind: LoopKind.Steps, Depth: 1 }) WarnIfBatchesRepeat(BatchParts.ComputeChecksum(batch));
        if (level.Index == 0 && dimension is null) ReportAssumedDimension(batch);

        (int start, BatchSizes sizes) = Split(BatchParts.Count(batch, dimension ?? 0));
        SetCurrentBatch(level, sizes);
        return Slice(batch, dimension ?? 0, start, sizes);
    }

    /// <summary>Prints once that batches are split along dimension 0, if the shapes would also allow [time, batch, …].</summary>
    public void ReportAssumedDimension(object? batch)
    {
        if (hasReportedDimension || job.Group.WorldSize == 1 || BatchParts.FindAmbiguousShape(batch) is not { } shape) return;
        hasReportedDimension = true;
        job.Inform($"a batch of the shape [{string.Join(", ", shape)}] is split as {shape[0]} samples: if it has {shape[1]} sequences "
            + "instead, pass dimension: 1, and otherwise dimension: 0");
    }

    /// <summary>Returns whether the ranks compare the batch with this index: the first batch, and those at powers of two.</summary>
    public static bool IsCompared(long index) => index == 0 || BitOperations.IsPow2(index);

    /// <summary>Returns this rank's samples of a batch, or one dummy sample.</summary>
    public static TBatch Slice<TBatch>(TBatch batch, int dimension, int start, BatchSizes sizes) =>
        sizes.Local == sizes.Global ? batch : (TBatch)BatchParts.Slice(batch, dimension, start, Math.Max(1, sizes.Local))!;

    /// <summary>
    /// Returns the first sample and the size of this rank's slice of a batch. A rank without samples gets the batch's last sample as its
    /// dummy.
    /// </summary>
    public (int Start, BatchSizes Sizes) Split(int samples)
    {
        (int start, int count) = DistributedSampler.Split(samples, job.Group.WorldSize, job.Group.Rank);
        return (Math.Min(start, samples - 1), new BatchSizes(count, samples));
    }

    /// <summary>Records the sizes of the batch that the next losses and metrics belong to.</summary>
    public void SetCurrentBatch(LoopLevel level, BatchSizes sizes)
    {
        level.BatchSizes = sizes;
        results.BeginBatch();
    }

    /// <summary>Ends the job if the ranks are about to split different batches. Collective.</summary>
    public void CompareBatch(object? batch)
    {
        if (job.Group.WorldSize == 1) return;
        if (CompareChecksums(BatchParts.ComputeChecksum(batch), sample: 0).HasSameBatches) return;
        // After an InvalidDataException, the job still saves its state.
        job.Fail(new InvalidDataException(
            "the ranks have different batches, so their parts would repeat some samples and miss others: call manual_seed before creating "
            + "the data, give any System.Random a seed, pass a DataLoader itself to Batches, and draw inside Batch's function"));
    }

    /// <summary>Ends the job if the ranks' loaders differ, and warns if their first samples do. Collective.</summary>
    public void CompareLoaders<TSample>(utils.data.Dataset<TSample> dataset, uint layout, string description)
    {
        if (job.Group.WorldSize == 1) return;
        uint sample = firstSampleChecksums.GetValue(dataset, _ => new(ReadFirstSample(dataset))).Value;
        (bool hasSameBatches, bool hasSameSample) = CompareChecksums(layout, sample);
        if (!hasSameBatches)
        {
            job.Fail(new InvalidOperationException(
                $"the ranks' loaders differ in their samples, batch size or seed, and this one has {description}: create the same loader "
                + "over all the data on every rank, and enumerate it on every rank, not only if IsMain"));
        }

        if (hasSameSample) return;
        job.Warn("the ranks read different values for a loader's first sample, so the result depends on their number and a resume differs: "
            + "call manual_seed before creating or splitting the data, and draw with torch's own generator, not with a System.Random as "
            + "TorchVision's RandomRotation does");
    }

    /// <summary>Warns if a resumed process draws the run's first batch again, followed by a different batch.</summary>
    /// <remarks>
    /// That reveals a random generator in the program that has restarted with the process. Nothing else would show this mistake.
    /// </remarks>
    /// <param name="checksum">The checksum of a drawn batch, or of the first batch of a pass.</param>
    public void WarnIfBatchesRepeat(long checksum)
    {
        // The run's first checksum is restored from the checkpoint. Only this process's first two batches are looked at: if both equal the
        // run's first batch, the program simply trains on one fixed batch.
        if (++watchedDraws == 1 && job.Position.FirstBatchChecksum == checksum) repeatedChecksum = checksum;
        if (job.Position.FirstBatchChecksum == 0) job.Position.FirstBatchChecksum = checksum;
        if (watchedDraws != 2 || repeatedChecksum is not { } first || first == checksum) return;
        job.Warn("the resumed program draws the run's first batches again: shuffle and draw with a DataLoader or torch's own generator, "
            + "compute the batches from the step, or register their Generator or counter in ExtraState");
    }

    private static uint ReadFirstSample<TSample>(utils.data.Dataset<TSample> dataset)
    {
        using IDisposable generator = DeviceGenerator.Preserve();
        using DisposeScope scope = NewDisposeScope();
        DeviceGenerator.SeedAll(0);
        return BatchParts.ComputeChecksum(dataset.GetTensor(0));
    }

    /// <summary>Compares two checksums across the ranks. During a recovery, they count as equal. Collective.</summary>
    private (bool HasSameBatches, bool HasSameSample) CompareChecksums(uint batches, uint sample)
    {
        try
        {
            if (job.Position.IsFastForwarding || !negotiator.CanNegotiate) return (true, true);
            // The negotiator all-gathers each rank's proposal, whose two numbers carry the checksums here.
            if (!negotiator.Negotiate(new LoopProposal(LoopOperation.Compare, Weight: sample, Value: batches))) return (true, true);
            LoopProposal[] participants = [.. negotiator.Proposals.ToArray().Where(proposal => negotiator.IsParticipant(proposal))];
            bool hasSameBatches = Array.TrueForAll(participants, proposal => proposal.Value == batches);
            return (hasSameBatches, Array.TrueForAll(participants, proposal => proposal.Weight == sample));
        }
        catch (SkeinException error)
        {
            job.HandleFailure(error);
            return (true, true);
        }
    }
}
