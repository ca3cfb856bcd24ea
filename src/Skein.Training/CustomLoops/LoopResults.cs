using Skein.Collectives;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Combines what the ranks of a <see cref="DistributedLoop"/> have produced: their metrics, their rows and the model.</summary>
internal sealed class LoopResults
{
    private readonly LoopJob job;
    private readonly LoopNegotiator negotiator;
    private readonly LoopRecovery recovery;

    // The latest pass over batches, until the program has another batch.
    private (long Samples, bool HadDummy)? completedPass;
    private bool isEvaluationUnreduced;

    public LoopResults(LoopJob job, LoopNegotiator negotiator, LoopRecovery recovery)
    {
        this.job = job;
        this.negotiator = negotiator;
        this.recovery = recovery;
        negotiator.ShadowOperation += ShadowOperation;
    }

    /// <summary>The number of the program's calls that have combined values.</summary>
    public long ReductionCount { get; private set; }

    /// <summary>Notes that the next values belong to a new batch.</summary>
    public void BeginBatch() => completedPass = null;

    /// <summary>Notes that the next values belong to a whole pass.</summary>
    /// <param name="samples">This rank's samples in it.</param>
    /// <param name="hadDummy">Whether any rank was given a dummy sample.</param>
    /// <param name="isUnreduced">Whether it was an evaluation in which the program has combined no value.</param>
    public void EndPass(long samples, bool hadDummy, bool isUnreduced)
    {
        WarnIfEvaluationUnreduced();
        completedPass = (samples, hadDummy);
        isEvaluationUnreduced = isUnreduced && negotiator.CanNegotiate && job.Generation.Group.WorldSize > 1;
    }

    /// <inheritdoc cref="DistributedLoop.Mean"/>
    public double Mean(double value)
    {
        double weight = completedPass?.Samples ?? job.Position.BatchSizes?.Local ?? 1;
        if (!NegotiateReduction(new LoopProposal(LoopOperation.Reduce, Weight: weight, Value: value))) return double.NaN;
        double total = negotiator.SumWeights(), mean = 0;
        foreach (LoopProposal rank in negotiator.Proposals)
        {
            if (negotiator.IsParticipant(rank) && rank.Weight > 0) mean += rank.Value * (rank.Weight / total);
        }

        return total > 0 ? mean : double.NaN;
    }

    /// <inheritdoc cref="DistributedLoop.Sum"/>
    public double Sum(double value)
    {
        if (!NegotiateReduction(new LoopProposal(LoopOperation.Reduce, Value: IsDummy ? 0 : value))) return double.NaN;
        double sum = 0;
        foreach (LoopProposal rank in negotiator.Proposals) sum += negotiator.IsParticipant(rank) ? rank.Value : 0;
        return sum;
    }

    /// <inheritdoc cref="DistributedLoop.Gather"/>
    public Tensor Gather(Tensor rows)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor local = rows.detach().narrow(0, 0, IsDummy ? 0 : rows.shape[0]);
        try
        {
            var proposal = new LoopProposal(LoopOperation.Gather, Weight: local.shape[0], Value: UnevenRows.CountRowBytes(rows));
            if (NegotiateReduction(proposal)) return GatherRows(local).MoveToOuterDisposeScope();
        }
        catch (SkeinException error)
        {
            job.HandleFailure(error);
        }

        return rows.detach().clone().MoveToOuterDisposeScope();
    }

    /// <inheritdoc cref="DistributedLoop.Save"/>
    public void Save(string path, int model)
    {
        do
        {
            recovery.EnsureAttached();
            if (!negotiator.CanNegotiate) return;
            try
            {
                if (AreParametersSharded) SaveSharded(path, model);
                else SaveUnsharded(path, model);
                return;
            }
            catch (SkeinException error)
            {
                job.HandleFailure(error);
            }
        }
        while (job.Position.Current.Depth == 0);
    }

    /// <summary>Waits for the other ranks, which may still need this one to save the model, and completes the job.</summary>
    public void Finish()
    {
        WarnIfEvaluationUnreduced();
        try
        {
            if (job.Generation.State is not null && !job.IsRecovering && negotiator.Negotiate(LoopOperation.Finish)) CompleteRecords();
        }
        catch (SkeinException error) when (error is PeerLostException or CollectiveTimeoutException)
        {
            // Training is over, and the main rank may take long for its last work. But if it is the lost one, the job must not succeed.
            if (error is PeerLostException && job.IsElastic && job.Generation.Group.Rank > 0) job.Fail(error);
        }

        job.Complete();
    }

    private bool IsDummy => completedPass is null && job.Position.BatchSizes is { Local: 0 };

    private bool AreParametersSharded => job.Generation.Strategy.Layout.ForwardIsCollective;

    // The main rank writes first, so that the file exists when any rank returns, and even if the others have left.
    private void SaveUnsharded(string path, int model)
    {
        int rank = job.Generation.Group.Rank;
        if (rank == 0) LoopModelFile.Write(job.Models.All[model], path);
        if (!negotiator.Negotiate(new LoopProposal(LoopOperation.Save, model))) return;
        if (rank > 0 && rank == FindFirstParticipant()) LoopModelFile.Write(job.Models.All[model], path);
    }

    private void SaveSharded(string path, int model)
    {
        if (!negotiator.Negotiate(new LoopProposal(LoopOperation.Save, model))) return;
        GatherModel(model, job.Generation.Group.Rank == FindFirstParticipant() ? path : null);
    }

    private void GatherModel(int model, string? path)
    {
        LoopModelFile.Write(job.Models.All[model], path);
        job.Generation.Group.Barrier();
    }

    /// <summary>Meets the other ranks with a value. Returns false if the result is going to be dropped.</summary>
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

        // A restarted rank must not add its first metric to another's second.
        if (isOutsideLoops) job.Position.LogicalTime++;
        if (completedPass is { HadDummy: true })
        {
            job.Warn("a batch had fewer samples than there are ranks, so sums over this pass count a sample twice: call Mean, Sum or "
                + "Gather for each batch instead");
        }

        bool mayBeAbsent = negotiator.Selected.MayLag || job.Position.BatchSizes?.Global < job.Generation.Group.WorldSize;
        if (!negotiator.IsUnanimous && !mayBeAbsent)
        {
            job.Warn($"{negotiator.FormatRanks(rank => !negotiator.IsParticipant(rank))} did not call Mean, Sum or Gather with the others, so the "
                + "result lacks those samples: call it on every rank, not only if IsMain");
        }

        return true;
    }

    private void ShadowOperation(LoopProposal selected)
    {
        if (selected.Operation == LoopOperation.Save && AreParametersSharded) GatherModel(selected.Subject, null);
        if (selected.Operation == LoopOperation.Gather)
        {
            using Tensor none = empty([0, (long)selected.Value], uint8);
            GatherRows(none).Dispose();
        }

        bool isCombined = selected.Operation is LoopOperation.Reduce or LoopOperation.Gather;
        if (isCombined && job.Position.Current.Depth == 0 && selected.LogicalTime == job.Position.LogicalTime) job.Position.LogicalTime++;
    }

    private Tensor GatherRows(Tensor local)
    {
        LoopProposal[] all = negotiator.Proposals.ToArray();
        if (Array.Exists(all, rank => negotiator.IsParticipant(rank) && rank.Value != negotiator.Selected.Value))
        {
            job.Fail(new InvalidOperationException("the ranks gather rows of different sizes: pad them to the same shape"));
        }

        long[] counts = Array.ConvertAll(all, rank => negotiator.IsParticipant(rank) ? (long)rank.Weight : 0);
        return UnevenRows.Gather(job.Generation.Group, local, counts);
    }

    private int FindFirstParticipant() => Array.FindIndex(negotiator.Proposals.ToArray(), rank => negotiator.IsParticipant(rank));

    private void CompleteRecords()
    {
        job.Generation.Checkpoints?.Complete();
        bool isModelDisposed = Array.Exists(job.Models.All[0].Parameters, static parameter => parameter.IsInvalid);
        if (negotiator.IsUnanimous && !isModelDisposed) job.Generation.Records?.End(FitEnd.Epochs);
    }

    private void WarnIfEvaluationUnreduced()
    {
        if (!isEvaluationUnreduced) return;
        job.Warn("a loop over Batches gave each rank only its part of the data, and the program has not combined their results: pass "
            + "each metric to loop.Mean, loop.Sum or loop.Gather");
    }
}
