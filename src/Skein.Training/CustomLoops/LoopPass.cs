using Skein.Training.CustomLoops.Review;

namespace Skein.Training.CustomLoops;

/// <summary>
/// The samples that this rank has got in one <em>pass</em>, a <c>foreach</c> over <c>DistributedLoop.Batches</c>. The program's sums and
/// rows over that pass describe those samples.
/// </summary>
internal sealed class LoopPass
{
    /// <summary>The entry of <see cref="Parts"/> for a dummy, the sample without weight that an idle rank gets.</summary>
    public const int Dummy = -1;

    // The most ranks that a batch has had samples for, and the fewest in a batch that gave the others a dummy.
    private int maxBusyRanks;
    private int minRanksWithoutDummy = int.MaxValue;
    private int wholeBatches;

    /// <summary>This rank's number of samples in each batch, or <see cref="Dummy"/>.</summary>
    public List<int> Parts { get; } = [];

    /// <summary>The number of this rank's samples, without dummies.</summary>
    public long LocalSamples { get; private set; }

    /// <summary>The number of samples in the global batches so far.</summary>
    public long GlobalSamples { get; private set; }

    /// <summary>The number of samples in the pass, including those of the batches that a recovery has left out.</summary>
    public double ExpectedSamples { get; set; }

    /// <summary>The generation of the first batch; null if the pass had no batch.</summary>
    public LoopGeneration? Generation { get; private set; }

    public bool HasTrained { get; set; }

    /// <summary>The use of the program's sums over this pass.</summary>
    public SumUse SumUse { get; init; }

    /// <summary>Whether the program's calls of <c>Mean</c> after this pass get values of only its last batch.</summary>
    public bool AveragesLastBatch { get; init; }

    /// <summary>The number of this rank's samples by which a mean after this pass is weighted.</summary>
    public long AveragedSamples => AveragesLastBatch && Parts is [.., var last] ? Math.Max(0, last) : LocalSamples;

    /// <summary>Whether a <c>break</c> has ended the pass.</summary>
    public bool IsLeft { get; set; }

    /// <summary>Whether the program has called <c>Mean</c>, <c>Sum</c> or <c>Gather</c> during the pass.</summary>
    public bool HasReduced { get; set; }

    /// <summary>Whether this rank has got every batch whole, so that its results are already those of all samples.</summary>
    public bool IsWhole => wholeBatches > 0 && wholeBatches == Parts.Count;

    /// <summary>Whether this rank has got only some batches whole, so that its results overlap those of the other ranks.</summary>
    public bool IsPartlyWhole => wholeBatches > 0 && !IsWhole;

    /// <summary>Whether some rank has got both real samples and a dummy, which its sums cannot tell apart.</summary>
    public bool MixesDummies => minRanksWithoutDummy < maxBusyRanks;

    /// <summary>Records a batch that is split among the ranks.</summary>
    /// <param name="generation">The current generation.</param>
    /// <param name="sizes">The batch's sizes.</param>
    /// <param name="givesDummies">Whether the ranks without a sample get a dummy, instead of skipping the batch.</param>
    public void AddPart(LoopGeneration generation, BatchSizes sizes, bool givesDummies)
    {
        Generation ??= generation;
        Parts.Add(sizes.Local == 0 && givesDummies ? Dummy : sizes.Local);
        LocalSamples += sizes.Local;
        GlobalSamples += sizes.Global;
        maxBusyRanks = Math.Max(maxBusyRanks, Math.Min(sizes.Global, generation.Group.WorldSize));
        if (givesDummies) minRanksWithoutDummy = Math.Min(minRanksWithoutDummy, sizes.Global);
    }

    /// <summary>Records a batch that this rank gets whole.</summary>
    public void AddWhole(LoopGeneration generation, int samples)
    {
        AddPart(generation, new BatchSizes(samples, samples), givesDummies: false);
        wholeBatches++;
    }
}
