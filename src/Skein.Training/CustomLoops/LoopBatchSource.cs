namespace Skein.Training;

/// <summary>Supplies this rank's parts of the global batches of one pass.</summary>
internal abstract class LoopBatchSource<TBatch>(LoopBatches batches) : LoopSource<TBatch>
{
    private readonly long callsBefore = batches.Results.ReductionCount;
    private long localSamples;
    private bool hadDummy;

    protected LoopBatches Batches => batches;

    protected LoopJob Job => batches.Job;

    public sealed override bool TryRead(LoopLevel level, out TBatch item)
    {
        (int start, BatchSizes sizes) = batches.Split(BeginBatch(level));
        batches.SetCurrentBatch(level, sizes);
        localSamples += sizes.Local;
        bool hasIdleRanks = sizes.Global < Job.Generation.Group.WorldSize;
        bool skipsIdleRanks = hasIdleRanks && MaySkipIdleRanks(level);
        hadDummy |= hasIdleRanks && !skipsIdleRanks;
        bool isSkipped = skipsIdleRanks && sizes.Local == 0;
        item = isSkipped ? default! : Read(start, sizes);
        return !isSkipped;
    }

    public override void Complete(LoopLevel level)
    {
        bool combinesBatches = batches.Results.ReductionCount > callsBefore;
        bool isEvaluation = !level.HasTrained && level.HasIterated && level.Index != LoopPosition.AfterBreak;
        batches.Results.EndPass(localSamples, hadDummy && isEvaluation && !combinesBatches, isEvaluation && !combinesBatches);
    }

    /// <summary>Returns the number of samples in the global batch that the source has moved to. Collective.</summary>
    protected abstract int BeginBatch(LoopLevel level);

    /// <summary>Reads this rank's samples of that batch, or one dummy sample.</summary>
    protected abstract TBatch Read(int start, BatchSizes sizes);

    // In an evaluation, the program would add a dummy sample to its sums. Elsewhere a rank must not miss the code around its steps.
    private bool MaySkipIdleRanks(LoopLevel level)
    {
        bool isEvaluation = !level.HasTrained && (level.Index > 0 || Job.Models.AreEvaluating);
        return isEvaluation && batches.Results.ReductionCount == callsBefore && !Job.Generation.Strategy.Layout.ForwardIsCollective;
    }
}
