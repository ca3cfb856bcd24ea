using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Implements <c>Mean</c>, <c>Sum</c> and <c>Gather</c> of <see cref="DistributedLoop"/>, which combine the ranks' results. They
/// are called <em>reductions</em>.
/// </summary>
/// <remarks>
/// The program may call these on only some ranks, so each call begins with a negotiation (<see cref="LoopNegotiator"/>):
/// <list type="number">
/// <item>The ranks all-gather their <em>proposals</em>, each of which names the rank's next operation, and select one operation.</item>
/// <item>The ranks that proposed it are its <em>participants</em>. Their proposals carry a value and a weight, so <c>Mean</c> and
/// <c>Sum</c> need no further collective.</item>
/// <item>The other ranks join the operation's collectives without data (<see cref="ShadowOperation"/>).</item>
/// </list>
/// A call has no effect while the ranks cannot negotiate: during the recovery from a lost rank, after a break, or after the end. A metric
/// is then NaN. A recovery repeats code inside loops, but not code outside all loops (at depth 0), so a call there retries by itself.
/// </remarks>
internal sealed class LoopResults(LoopJob job, LoopNegotiator negotiator, LoopRecovery recovery)
{
    // The pass (one foreach over Batches) that has just ended, which the next metrics describe; null once the program has another batch. A
    // dummy is the sample without weight that a rank gets if a batch is too small to give it a real one.
    private (long Samples, bool HadDummy)? completedPass;

    // Whether the last pass was an evaluation whose results the program has not combined yet.
    private bool isEvaluationUnreduced;

    /// <summary>The number of the program's calls of <c>Mean</c>, <c>Sum</c> and <c>Gather</c> so far.</summary>
    public long ReductionCount { get; private set; }

    /// <summary>Records that the next metrics describe a new batch.</summary>
    public void BeginBatch() => completedPass = null;

    /// <summary>Records that the next metrics describe an entire pass.</summary>
    /// <param name="samples">The number of this rank's samples in the pass.</param>
    /// <param name="hadDummy">Whether any rank was given a dummy sample.</param>
    /// <param name="isUnreduced">Whether the pass was an evaluation during which the program has not reduced any value.</param>
    public void EndPass(long samples, bool hadDummy, bool isUnreduced)
    {
        WarnIfEvaluationUnreduced();
        completedPass = (samples, hadDummy);
        isEvaluationUnreduced = isUnreduced && negotiator.CanNegotiate && job.Group.WorldSize > 1;
    }

    /// <summary>Returns the participants' mean, weighted by their samples in the current batch or the completed pass.</summary>
    public double Mean(double value)
    {
        double weight = completedPass?.Samples ?? job.Position.BatchSizes?.Local ?? 1;
        if (!NegotiateReduction(new LoopProposal(LoopOperation.Reduce, Weight: weight, Value: value))) return double.NaN;
        double totalWeight = negotiator.SumWeights();
        double mean = 0;
        foreach (LoopProposal proposal in negotiator.Proposals)
        {
            if (negotiator.IsParticipant(proposal) && proposal.Weight > 0) mean += proposal.Value * (proposal.Weight / totalWeight);
        }

        return totalWeight > 0 ? mean : double.NaN;
    }

    /// <summary>Returns the sum of the participants' values.</summary>
    public double Sum(double value)
    {
        job.Extra.Local.CheckSummand(value, job.Generation.Strategy, job.Warn);
        if (!NegotiateReduction(new LoopProposal(LoopOperation.Reduce, Value: IsDummy ? 0 : value))) return double.NaN;
        double sum = 0;
        foreach (LoopProposal proposal in negotiator.Proposals) sum += negotiator.IsParticipant(proposal) ? proposal.Value : 0;
        return sum;
    }

    /// <summary>Concatenates the participants' rows. A proposal carries the number of rows, and the bytes of one row.</summary>
    public Tensor Gather(Tensor rows, bool withGradient)
    {
        using DisposeScope scope = NewDisposeScope();
        bool cutsGraph = !withGradient && DifferentiableCollectives.IsInGraph(rows);
        if (!withGradient) rows = rows.detach();
        Tensor local = rows.narrow(0, 0, IsDummy ? 0 : rows.shape[0]);
        try
        {
            var proposal = new LoopProposal(LoopOperation.Gather, Weight: local.shape[0], Value: UnevenRows.CountRowBytes(rows));
            if (NegotiateReduction(proposal))
            {
                Tensor all = GatherRows(local);
                return (cutsGraph ? job.Gathers.RecordCut(all) : all).MoveToOuterDisposeScope();
            }
        }
        catch (SkeinException error)
        {
            job.HandleFailure(error);
        }

        // This code will be repeated, or the loop is ending, so the local rows are only a placeholder.
        return rows.clone().MoveToOuterDisposeScope();
    }

    /// <summary>Called when the program disposes the loop.</summary>
    public void Finish() => WarnIfEvaluationUnreduced();

    /// <summary>Takes part, without data, in a gather that only other ranks have called. Collective.</summary>
    public void ShadowOperation(LoopProposal selected)
    {
        if (selected.Operation == LoopOperation.Gather)
        {
            using Tensor noRows = empty([0, (long)selected.Value], uint8);
            GatherRows(noRows).Dispose();
        }

        bool isReduction = selected.Operation is LoopOperation.Reduce or LoopOperation.Gather;
        if (isReduction && job.Position.Current.Depth == 0 && selected.LogicalTime == job.Position.LogicalTime) job.Position.LogicalTime++;
    }

    // Whether this rank's current batch is only a dummy sample, which must not count.
    private bool IsDummy => completedPass is null && job.Position.BatchSizes is { Local: 0 };

    /// <summary>
    /// All-gathers the ranks' proposals, which carry their values. Returns false if the call must have no effect. Collective.
    /// </summary>
    private bool NegotiateReduction(LoopProposal proposal)
    {
        ReductionCount++;
        isEvaluationUnreduced = false;
        bool isOutsideLoops = job.Position.Current.Depth == 0;
        while (true)
        {
            recovery.EnsureAttached();
            try
            {
                if (!negotiator.CanNegotiate || !negotiator.Negotiate(proposal)) return false;
                break;
            }
            catch (SkeinException error)
            {
                job.HandleFailure(error);
                if (isOutsideLoops) job.Warn("a rank was lost outside Epochs, so a metric misses its samples");
            }
        }

        // Only proposals with the same logical time are combined. Iterations advance it, and outside loops each call does, so that a
        // restarted rank's first metric is not added to another rank's second metric.
        if (isOutsideLoops) job.Position.LogicalTime++;
        if (completedPass is { HadDummy: true })
        {
            job.Warn("a batch had fewer samples than there are ranks, so sums over this pass count a sample twice: call Mean, Sum or "
                + "Gather for each batch instead");
        }

        // A rank is rightly absent if it has just been restored and is behind, or if the batch had no sample for it.
        bool mayBeAbsent = negotiator.Selected.MayLag || job.Position.BatchSizes?.Global < job.Group.WorldSize;
        if (!negotiator.IsUnanimous && !mayBeAbsent)
        {
            job.Warn($"{negotiator.FormatAbsentRanks()} did not call Mean, Sum or Gather with the others, so the "
                + "result lacks those samples: call it on every rank, not only if IsMain, and not after a continue that depends on this "
                + "rank's samples");
        }

        return true;
    }

    private Tensor GatherRows(Tensor local)
    {
        LoopProposal[] all = negotiator.Proposals.ToArray();
        if (Array.Exists(all, proposal => negotiator.IsParticipant(proposal) && proposal.Value != negotiator.Selected.Value))
        {
            negotiator.Fail("the ranks gather rows of different sizes: pad them to the same shape");
        }

        bool isInGraph = DifferentiableCollectives.IsInGraph(local);
        if (isInGraph && !negotiator.IsUnanimous)
        {
            negotiator.Fail($"{negotiator.FormatAbsentRanks()} did not call Gather with the others, but with gradient: true every rank "
                + "must: call it before any continue that depends on this rank's samples, or evaluate under no_grad()");
        }

        job.Gathers.IsBackwardCollective |= isInGraph;
        long[] counts = Array.ConvertAll(all, proposal => negotiator.IsParticipant(proposal) ? (long)proposal.Weight : 0);
        return DifferentiableCollectives.GatherRows(negotiator.Group, local, counts, job.Backward.PredictWeight);
    }

    private void WarnIfEvaluationUnreduced()
    {
        if (!isEvaluationUnreduced) return;
        job.Warn("a loop over Batches gave each rank only its part of the data, and the program has not combined their results: pass "
            + "each metric to loop.Mean, loop.Sum or loop.Gather");
    }
}
