using Skein.Training.CustomLoops.Review;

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
/// <para>
/// If the program does not combine an evaluation's results, every rank gets its batches <em>whole</em>. Should such a pass train after all,
/// its first step is still right, because every rank computes the gradient of the whole batch. The later batches are then split.
/// </para>
/// </remarks>
internal abstract class LoopBatchSource<TBatch>(LoopBatches batches, LoopCall call) : LoopSource<TBatch>
{
    private readonly long reductionsBefore = batches.Results.ReductionCount;
    private readonly LoopPass pass = new()
    {
        SumUse = batches.Job.Review.Findings.CombinedSums.GetValueOrDefault(call),
        AveragesLastBatch = batches.Job.Review.Findings.LastBatchMeans.Contains(call),
    };

    // Set if the review has found that every rank needs the whole batches.
    private readonly WholeEvaluation? reviewed =
        batches.Job.Review.Findings.WholeEvaluations.TryGetValue(call, out WholeEvaluation reason) ? reason : null;

    private readonly ReducedSamples samplesBefore = batches.Results.Samples;

    protected LoopBatches Batches => batches;

    protected LoopJob Job => batches.Job;

    // Whether the program has called Mean, Sum or Gather since the pass began.
    private bool HasReducedDuringPass => batches.Results.ReductionCount > reductionsBefore;

    /// <summary>Reads this rank's slice of the current batch. Returns false if this rank skips the iteration.</summary>
    public sealed override bool TryRead(LoopLevel level, out TBatch item)
    {
        bool isWhole = IsBatchWhole(level);
        (int start, BatchSizes sizes) = batches.Split(BeginBatch(level));
        batches.SetCurrentBatch(level, sizes, isWhole);
        if (isWhole)
        {
            pass.AddWhole(Job.Generation, sizes.Global);
            // The ranks must arrive at the same metrics, even if the evaluation draws random numbers.
            Job.Position.SeedCommon(0);
            item = Read(0, sizes with { Local = sizes.Global });
            return true;
        }

        if (level.Index == 0) batches.Results.Checks.CheckWrittenRows(call, sizes.Global);
        bool hasIdleRanks = sizes.Global < Job.Group.WorldSize;
        bool skipsIdleRanks = hasIdleRanks && MaySkipIdleRanks(level);
        pass.AddPart(Job.Generation, sizes, givesDummies: hasIdleRanks && !skipsIdleRanks);
        bool isSkipped = skipsIdleRanks && sizes.Local == 0;
        item = isSkipped ? default! : Read(start, sizes);
        return !isSkipped;
    }

    /// <summary>Ends the pass, which the program's next metrics describe.</summary>
    public override void Complete(LoopLevel level)
    {
        if (reviewed is not (null or WholeEvaluation.Summed) && pass.IsWhole && !level.HasTrained)
        {
            // A reduction that follows describes the training before this evaluation.
            batches.Results.Samples = samplesBefore;
            return;
        }

        pass.IsLeft = level.Index == LoopPosition.AfterBreak;
        pass.HasTrained = level.HasTrained;
        pass.HasReduced = HasReducedDuringPass;
        if (pass.IsLeft) pass.ExpectedSamples = pass.GlobalSamples;
        else pass.ExpectedSamples = Job.IsRecovering ? EstimateSamples(level, pass) : level.Samples;
        if (!pass.IsLeft) batches.Results.Checks.EndPass(pass);
        batches.Results.EndPass(pass);
    }

    /// <summary>Returns the number of samples in the current global batch. Collective.</summary>
    protected abstract int BeginBatch(LoopLevel level);

    /// <summary>Reads this rank's samples of the current global batch, or one dummy sample.</summary>
    protected abstract TBatch Read(int start, BatchSizes sizes);

    /// <summary>Returns the number of samples in all batches, of which a recovery has let the program see only some.</summary>
    protected virtual double EstimateSamples(LoopLevel level, LoopPass seen) =>
        (double)seen.GlobalSamples / Math.Max(1, seen.Parts.Count) * (level.Length ?? seen.Parts.Count);

    private bool IsBatchWhole(LoopLevel level)
    {
        if (level.HasTrained || Job.Group.WorldSize == 1) return false;
        if (reviewed is WholeEvaluation.Unsummed or WholeEvaluation.Summed) return true;
        // A restarted rank repeats alone an evaluation that the others have finished.
        if (level.Depth == 1 && batches.IsBehind) return true;
        bool seemsEvaluation = pass.Parts.Count > 0 ? pass.IsWhole : Job.Models.AreEvaluating || batches.FollowsTraining(level);
        return seemsEvaluation && (reviewed is not null || batches.Results.Checks.Program.IgnoresRanks);
    }

    // No rank may skip an iteration that has collectives: training steps, calls of Mean, Sum or Gather, or a sharded model's forward pass.
    // In the first iteration nothing has trained yet, so only the models' eval mode reveals an evaluation.
    private bool MaySkipIdleRanks(LoopLevel level)
    {
        bool isEvaluation = !level.HasTrained && (level.Index > 0 || Job.Models.AreEvaluating);
        return isEvaluation && !HasReducedDuringPass && !Job.Generation.Strategy.Layout.ForwardIsCollective;
    }
}
