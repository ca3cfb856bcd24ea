using Skein.Training.CustomLoops.Review;
using Skein.Training.Data;
using Skein.Training.Loop;

namespace Skein.Training.CustomLoops;

/// <summary>Refuses a program whose metrics would lack some ranks' samples, or count a sample twice.</summary>
/// <remarks>
/// Outside all loops, a refusal waits until the next loop begins or the job is complete, so that the program can still save its model.
/// </remarks>
internal sealed class ResultChecks(LoopJob job, LoopNegotiator negotiator)
{
    private const string PerBatch = "combine each batch's value inside the loop instead, as in total += loop.Mean(value) for a mean over "
        + "the samples, or total += loop.Sum(value) for a sum or a count";

    // With so many samples for each rank, dummies change a sum by under a thousandth, which is not worth a whole epoch's work.
    private const int LongPassSamples = 1000;

    private ProgramResults? program;
    private string? refusal;

    // Whether an evaluation has been split among the ranks since the program last combined a result.
    private bool isEvaluationUnreduced;

    // The logical time of the latest iteration in which this rank may have skipped a training step.
    private long skippedTime = -1;

    /// <summary>How the program treats the ranks' results.</summary>
    public ProgramResults Program
    {
        get => program ??= ProgramResults.Read();
        set => program = value;
    }

    /// <summary>Called at each reduction, and after an iteration that has no effect.</summary>
    public void ForgetEvaluation() => isEvaluationUnreduced = false;

    /// <summary>Called after a pass that has run to its end.</summary>
    public void EndPass(LoopPass pass)
    {
        // A pass in training mode may be there to update the statistics of batch norm, which cover all ranks.
        bool mayUpdateStatistics = job.Models.BatchNorm.HasLayers && job.Models.All.Any(static model => model.Module.training);
        bool isSplit = pass.Parts.Count > 0 && !pass.IsWhole && job.Group.WorldSize > 1;
        isEvaluationUnreduced |= isSplit && !pass.HasTrained && !pass.HasReduced && !mayUpdateStatistics && negotiator.CanNegotiate;
    }

    /// <summary>Called before the program's loop body, once this rank has shadowed the other ranks' reductions.</summary>
    public void BeginIteration(LoopLevel level)
    {
        // An evaluation at the start of an epoch may be combined after that epoch's training.
        if (level is { HasTrained: true, Depth: 1 } && FindUnreducedEvaluation() is { } message) job.Fail(StopExit.Refuse(message));
    }

    /// <summary>Called after the program's loop body.</summary>
    /// <param name="level">The loop.</param>
    /// <param name="hasStepped">Whether this rank has taken a training step in the iteration.</param>
    public void EndIteration(LoopLevel level, bool hasStepped)
    {
        bool mayTrain = level.HasTrained || (level.Index == 0 && !job.Models.AreEvaluating);
        if (!hasStepped && mayTrain && level.Kind != LoopKind.Epochs) skippedTime = job.Position.LogicalTime;
        if (!negotiator.CanNegotiate) ForgetEvaluation();
    }

    /// <summary>Called before an outermost loop begins.</summary>
    public void FailIfRefused()
    {
        if (refusal is not null) job.Fail(StopExit.Refuse(refusal));
    }

    /// <summary>Called once the job is complete. Throws a refusal that has waited.</summary>
    public void Finish()
    {
        if ((refusal ?? FindUnreducedEvaluation()) is { } message) throw StopExit.Refuse(message);
    }

    /// <summary>Refuses a program that writes more of a batch's first rows than the main rank gets.</summary>
    /// <param name="call">The call of <c>Batches</c>.</param>
    /// <param name="samples">The size of its first global batch.</param>
    public void CheckWrittenRows(LoopCall call, int samples)
    {
        if (!job.Review.Findings.WrittenRows.TryGetValue(call, out WrittenRows? written)) return;
        int ofMainRank = DistributedSampler.Split(samples, job.Group.WorldSize, 0).Count;
        if (ofMainRank >= Math.Min(samples, written.Count)) return;
        string message = $"the file at {written.Place} gets the first {written.Count} rows of a batch, but the main rank has only "
            + $"{ofMainRank} of its {samples}: on every rank, first write Tensor all = loop.Gather(rows); and select the rows of that";
        // An elastic job must not end because it has gained ranks.
        if (!job.IsElastic || job.Generation.Steps == 0) job.Fail(StopExit.Refuse(message));
        job.Warn(message);
    }

    /// <summary>Refuses a mean or sum over a pass in which some ranks have also computed on a dummy sample.</summary>
    public void CheckDummies(LoopPass pass, bool isSum)
    {
        if (pass.AveragesLastBatch && !isSum) return;
        // The value may as well be a time, or come from Step or from each batch's Mean.
        bool mayAddSamples = pass.SumUse != SumUse.Unknown || (!pass.HasReduced && (isSum || !pass.HasTrained));
        if (!pass.MixesDummies || !mayAddSamples) return;
        string problem = $"a batch had fewer samples than the {job.Group.WorldSize} ranks, so a sum over that pass counts a sample twice";
        bool spoilsResult = pass.SumUse == SumUse.Lasting && pass.GlobalSamples < LongPassSamples * job.Group.WorldSize;
        if (!pass.HasTrained || spoilsResult) Refuse($"{problem}: {PerBatch}");
        else job.Warn($"{problem}: {PerBatch}");
    }

    /// <summary>Refuses the selected reduction if a rank has left it out without skipping its step. Collective.</summary>
    /// <param name="isAbsent">Whether this rank only shadows the reduction.</param>
    public void CheckAbsentRanks(bool isAbsent)
    {
        // A rank that has just been restored may be behind, and one that has left the loop ends it for all.
        bool isExpected = negotiator.Proposals.ToArray().Any(static rank => rank.MayLag || rank.Operation == LoopOperation.Break);
        if (negotiator.IsUnanimous || isExpected) return;
        bool isUnexplained = isAbsent && skippedTime < negotiator.Selected.LogicalTime;
        bool hasIdleRanks = !isAbsent && job.Position.BatchSizes?.Global < job.Group.WorldSize;
        bool[] onAnyRank = ValueCollectives.AnyTrue(negotiator.Group, [isUnexplained, hasIdleRanks]);
        if (onAnyRank[1]) return;

        string message = $"{negotiator.FormatAbsentRanks()} did not call Mean, Sum or Gather with the others, so the result lacks those "
            + "samples: call it on every rank, before any continue and outside if (loop.IsMain), as in double total = loop.Sum(value); "
            + "if (loop.IsMain) Console.WriteLine(total); and leave a loop only by such a combined value";
        if (onAnyRank[0]) Refuse(message);
        else job.Warn(message);
    }

    private void Refuse(string message)
    {
        if (job.Position.Current.Depth > 0) negotiator.Fail(StopExit.Refuse(LoopNegotiator.DescribeMismatch(message)));
        job.Warn(message);
        refusal ??= message;
    }

    /// <summary>Returns the refusal of an evaluation whose results have not been combined; null if there is none.</summary>
    private string? FindUnreducedEvaluation()
    {
        if (!isEvaluationUnreduced) return null;
        isEvaluationUnreduced = false;
        const string problem = "an evaluation over loop.Batches gave each rank only its part of the data, and the program has not combined "
            + "their results";
        if (Program.ReadsRank)
        {
            job.Warn($"{problem}: unless each rank's result is meant to be its own, pass it to loop.Mean, loop.Sum or loop.Gather");
            return null;
        }

        return $"{problem}: after that loop, combine each sum on every rank, as in correct = loop.Sum(correct), or iterate over the "
            + "loader itself, without loop.Batches";
    }
}
