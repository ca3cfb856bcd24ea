namespace Skein.Training.CustomLoops;

/// <summary>
/// Supplies this rank's slice of each global batch for one <em>pass</em>: one <c>foreach</c> over <c>DistributedLoop.Batches</c>.
/// Subclasses read the samples. The <see cref="LoopLevel"/> that the methods receive is the progress of that <c>foreach</c>.
/// </summary>
/// <remarks>
/// If a batch has fewer samples than there are ranks, some ranks are <em>idle</em>. An idle rank gets a dummy sample without weight, so
/// that it runs the same code as the other ranks.
/// <para>
/// The exception is an evaluation (a pass without gradients) that adds up its metrics itself, and combines the ranks' sums only at the end.
/// It would count the dummy sample, so an idle rank skips the iteration instead.
/// </para>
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

    /// <summary>Reads this rank's slice of the current batch. Returns false if this rank skips the iteration.</summary>
    public sealed override bool TryRead(LoopLevel level, out TBatch item)
    {
        TensorGarbage.CollectIfAccumulated();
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

    /// <summary>
    /// Ends the pass. Tells <see cref="LoopResults"/> whether it was an evaluation whose results the program has yet to combine.
    /// </summary>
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

    // No rank may skip an iteration that has collectives: training steps, calls of Mean, Sum or Gather, or a sharded model's forward pass.
    // In the first iteration nothing has trained yet, so only the models' eval mode reveals an evaluation.
    private bool MaySkipIdleRanks(LoopLevel level)
    {
        bool isEvaluation = !level.HasTrained && (level.Index > 0 || Job.Models.AreEvaluating);
        return isEvaluation && !HasReducedDuringPass && !Job.Generation.Strategy.Layout.ForwardIsCollective;
    }
}
