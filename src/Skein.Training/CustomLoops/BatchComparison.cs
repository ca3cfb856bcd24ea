using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Training.Loop;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>Compares checksums, to verify that all ranks of a <see cref="DistributedLoop"/> split the same global batches.</summary>
/// <remarks>
/// Different batches end the job, with one exception. An elastic recovery cannot restore a <c>System.Random</c>: a survivor's has advanced,
/// and a new process's starts again. So if the batches were equal in an earlier <em>generation</em> (a period with one set of ranks), and
/// the data still has the same size, the ranks only warn. Each then trains on its slice of its own batch. Together, the slices are still a
/// random batch of the same size, which is better than losing the trained model.
/// </remarks>
internal sealed class BatchComparison(LoopJob job, LoopNegotiator negotiator)
{
    // Well above the rounding of float32, and far below the difference between two samples.
    private const double RoundingTolerance = 1e-5;

    // An augmentation such as a flip changes a sample only in some of its reads.
    private const int RepeatedReads = 16;

    private readonly ConditionalWeakTable<object, FirstSample> firstSamples = [];

    // The generation of the latest comparison, and the first in which this process's batches were accepted.
    private long comparedGeneration = -1;
    private long acceptedGeneration = long.MaxValue;

    private bool CanCompare => !job.Position.IsFastForwarding && negotiator.CanNegotiate;

    /// <summary>
    /// Returns whether the batch with this index is compared. A checksum makes the host wait for the GPU, so only the first batch of a loop
    /// or of a generation is, and those at powers of two.
    /// </summary>
    public bool IsDue(long index) => index == 0 || BitOperations.IsPow2(index) || comparedGeneration != job.Group.Generation;

    /// <summary>Ends the job if the ranks are about to split different batches. Collective.</summary>
    /// <param name="batch">The global batch.</param>
    /// <param name="batchCount">The number of batches in its sequence; null if that is unknown.</param>
    public void CompareBatch(object? batch, long? batchCount)
    {
        if (!TryBegin()) return;
        Outcome outcome = Compare([batchCount ?? 0], BatchParts.ComputeChecksum(batch), BatchParts.ComputeFieldChecksum(batch));
        const string remedy = $"call {DeviceGenerator.SeedCalls} before creating the data and the model, give any System.Random a seed, "
            + "do not shuffle by Guid, pass a DataLoader to Batches, and draw inside Batch's function. A Random that also draws for each "
            + "rank's samples has advanced differently on each rank: create it anew in each epoch, as new Random(epoch)";
        bool isRounding = outcome == Outcome.OtherBatches && AreEqualUpToRounding(BatchParts.Summarize(batch));
        // After a step, a sample may hold values that only the rank which trained on it has set.
        bool areOtherSamples = outcome == Outcome.OtherSample && job.Generation.Steps == 0;
        if (areOtherSamples || (outcome is Outcome.OtherBatches or Outcome.OtherSize && !isRounding))
        {
            // After an InvalidDataException, the job still saves its state.
            job.Fail(StopExit.Refuse(new InvalidDataException(
                $"the ranks have different batches, so their parts would repeat some samples and miss others: {remedy}")));
        }

        if (outcome != Outcome.OtherSample) return;
        job.Warn($"the fields of a batch's samples differ between the ranks, so they may repeat some samples and miss others: {remedy}");
    }

    /// <summary>Ends the job if the ranks' loaders or their data differ. Differing augmentations only get a warning. Collective.</summary>
    /// <param name="dataset">The loader's dataset.</param>
    /// <param name="order">A checksum of the order of the samples.</param>
    /// <param name="sizes">The number of samples, the batch size, and anything else that decides the number of batches.</param>
    public void CompareLoaders<TSample>(utils.data.Dataset<TSample> dataset, uint order, long[] sizes)
    {
        if (!TryBegin()) return;
        FirstSample sample = firstSamples.GetValue(dataset, _ => ReadFirstSample(dataset));
        Outcome outcome = Compare(sizes, order, sample.Checksum);
        if (outcome is Outcome.OtherBatches or Outcome.OtherSize)
        {
            job.Fail(StopExit.Refuse(new InvalidOperationException(
                $"the ranks' loaders differ in their samples, batch size or seed, and this one has {sizes[0]} samples in batches of "
                + $"{sizes[1]}: create the same loader over all the data on every rank, and enumerate it on every rank, not only if "
                + "IsMain")));
        }

        if (outcome != Outcome.OtherSample || AreEqualUpToRounding(sample.Summary)) return;
        sample.IsRandom ??= Enumerable.Range(0, RepeatedReads).Any(_ => ReadFirstSample(dataset).Checksum != sample.Checksum);
        if (!IsTrueOnAnyRank(sample.IsRandom.Value))
        {
            job.Fail(StopExit.Refuse(new InvalidDataException(
                "the ranks read different values for a loader's first sample, so each would train or evaluate on other data: call "
                + $"{DeviceGenerator.SeedCalls} before creating or splitting the data, give any System.Random a seed, and sort a list of "
                + "files")));
        }

        job.Warn("a loader's samples are random, and the ranks draw different numbers for them, so no run or resume can be repeated "
            + "exactly: draw with torch's own generator, not with a System.Random as TorchVision's RandomRotation does");
    }

    private static FirstSample ReadFirstSample<TSample>(utils.data.Dataset<TSample> dataset)
    {
        using IDisposable generator = DeviceGenerator.Preserve();
        using DisposeScope scope = NewDisposeScope();
        DeviceGenerator.SeedAll(0);
        TSample sample = dataset.GetTensor(0);
        return new FirstSample(BatchParts.ComputeChecksum(sample), BatchParts.Summarize(sample));
    }

    /// <summary>Returns whether there are other ranks to compare with now. There are none during a recovery.</summary>
    private bool TryBegin()
    {
        if (!CanCompare) return false;
        comparedGeneration = job.Group.Generation;
        if (job.Group.WorldSize == 1) acceptedGeneration = Math.Min(acceptedGeneration, comparedGeneration);
        return job.Group.WorldSize > 1;
    }

    /// <summary>Compares checksums across the ranks. If a rank is lost meanwhile, they count as equal. Collective.</summary>
    private Outcome Compare(long[] sizes, uint batches, uint sample)
    {
        var size = (ushort)Fingerprint.Of(MemoryMarshal.AsBytes(sizes.AsSpan()));
        var local = new Checksums(size, batches, sample, WasAccepted: acceptedGeneration < comparedGeneration);
        if (!TryNegotiate(local.ToProposal())) return Outcome.Accepted;

        Checksums[] all = [.. negotiator.Proposals.ToArray().Where(proposal => negotiator.IsParticipant(proposal)).Select(Checksums.From)];
        if (Array.Exists(all, rank => rank.Size != size)) return Outcome.OtherSize;
        bool hasSameBatches = Array.TrueForAll(all, rank => rank.Batches == batches);
        bool hasSameSample = Array.TrueForAll(all, rank => rank.Sample == sample);
        bool followsRecovery = Array.Exists(all, static rank => rank.WasAccepted);
        if (!hasSameBatches && !followsRecovery) return Outcome.OtherBatches;

        // A new process takes over the survivors' record, because it may outlive them.
        acceptedGeneration = Math.Min(acceptedGeneration, followsRecovery ? -1 : comparedGeneration);
        if (hasSameBatches) return hasSameSample ? Outcome.Accepted : Outcome.OtherSample;
        job.Warn("since the set of ranks has changed, the ranks draw different batches. Training continues, but a pass may repeat some "
            + "samples and miss others. Either a new rank has other data, or a System.Random was not restored: create it anew for each "
            + "batch or pass, as in new Random(step) or new Random(epoch), and shuffle a copy of the samples");
        return Outcome.Accepted;
    }

    /// <summary>
    /// Compares the summaries of values whose checksums have differed. Data from a matrix product can differ in its last bits, because the
    /// result depends on the alignment of the memory. Collective.
    /// </summary>
    private bool AreEqualUpToRounding((uint Checksum, double Projection) local)
    {
        if (!TryNegotiate(new LoopProposal(LoopOperation.Compare, Weight: local.Checksum, Value: local.Projection))) return true;
        LoopProposal[] all = [.. negotiator.Proposals.ToArray().Where(proposal => negotiator.IsParticipant(proposal))];
        return Array.TrueForAll(all, rank => rank.Weight == all[0].Weight && Math.Abs(rank.Value - all[0].Value) < RoundingTolerance);
    }

    /// <summary>Returns whether a condition holds on any rank, or a rank has been lost. Collective.</summary>
    private bool IsTrueOnAnyRank(bool condition) =>
        !TryNegotiate(new LoopProposal(LoopOperation.Compare, Weight: condition ? 1 : 0)) || negotiator.SumWeights() > 0;

    private bool TryNegotiate(LoopProposal proposal)
    {
        try
        {
            return negotiator.Negotiate(proposal);
        }
        catch (SkeinException error)
        {
            job.HandleFailure(error);
            return false;
        }
    }

    private sealed record FirstSample(uint Checksum, (uint Checksum, double Projection) Summary)
    {
        /// <summary>Whether the sample changes from one read to the next, as with an augmentation; null until that is needed.</summary>
        public bool? IsRandom { get; set; }
    }

    private enum Outcome
    {
        Accepted,
        OtherSample,
        OtherBatches,
        OtherSize,
    }

    /// <summary>What a rank sends. It travels in the two numbers of a proposal, each of which holds 53 bits exactly.</summary>
    /// <param name="Size">The checksum of the data's size.</param>
    /// <param name="Batches">The checksum of the batch, or of a loader's order.</param>
    /// <param name="Sample">The checksum of values that may differ for a harmless reason.</param>
    /// <param name="WasAccepted">Whether the rank's batches were accepted in an earlier generation.</param>
    private readonly record struct Checksums(ushort Size, uint Batches, uint Sample, bool WasAccepted)
    {
        public static Checksums From(LoopProposal proposal)
        {
            long value = (long)proposal.Value;
            long weight = (long)proposal.Weight;
            return new Checksums((ushort)(value >> 32), (uint)value, (uint)weight, WasAccepted: weight >> 32 != 0);
        }

        public LoopProposal ToProposal() =>
            new(LoopOperation.Compare, Weight: (WasAccepted ? 1L << 32 : 0) | Sample, Value: ((long)Size << 32) | Batches);
    }
}
