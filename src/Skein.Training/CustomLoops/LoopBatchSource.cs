namespace Skein.Training;

/// <summary>Supplies this rank's slice of each global batch, for one pass of <c>DistributedLoop.Batches</c>.</summary>
/// <remarks>
/// If a batch has fewer samples than there are ranks, some ranks are <em>idle</em>. An idle rank gets a dummy sample without weight, so
/// that it runs the same code as the other ranks. In an evaluation that only accumulates local sums, it skips the iteration instead.
/// </remarks>
internal abstract class LoopBatchSource<TBatch>(LoopBatches batches) : LoopSource<TBatch>
{
    private readonly long reductionsBefore = batches.Results.ReductionCount;
    private long localSamples;
    private bool hadDummy;

    protected LoopBatches Batches => batches;

    protected LoopJob Job => batches.Job;

    // Whether the program has called Mean, Sum or Gather since the pass began.
    private bool HasReducedDuringPass => batches.Results.ReductionCount > reductionsBefore;

    public sealed override bool TryRead(LoopLevel level, out TBatch item)
    {
        (int start, BatchSizes sizes) = batches.Split(BeginBatch(level));
        batches.SetCurrentBatch(level, sizes);
        localSamples += sizes.Local;
        bool hasIdleRanks = sizes.Global < Job.Group.WorldSize;
        bool skipsIdleRanks = hasIdleRanks && MaySkipIdleRanks(level);
        hadDummy |= hasIdleRanks && !skipsIdleRanks;
        bool isSkipped = skipsIdleRanks && sizes.Local == 0;
        item = isSkipped ? default! : Read(start, sizes);
        return !isSkipped;
    }

    public override void Complete(LoopLevel level)
    {
        bool isEvaluation = !level.HasTrained && level.HasIterated && level.Index != LoopPosition.AfterBreak;
        bool isUnreduced = isEvaluation && !HasReducedDuringPass;
        batches.Results.EndPass(localSamples, hadDummy && isUnreduced, isUnreduced);
    }

    /// <summary>Returns the number of samples in the current global batch. Collective.</summary>
    protected abstract int BeginBatch(LoopLevel level);

    /// <summary>Reads this rank's samples of the current global batch, or one dummy sample.</summary>
    protected abstract TBatch Read(int start, BatchSizes sizes);

    // An evaluation would add a dummy sample to the program's sums. In training, a rank must not miss the code around its steps.
    private bool MaySkipIdleRanks(LoopLevel level)
    {
        bool isEvaluation = !level.HasTrained && (level.Index > 0 || Job.Models.AreEvaluating);
        return isEvaluation && !HasReducedDuringPass && !Job.Generation.Strategy.Layout.ForwardIsCollective;
    }
}
