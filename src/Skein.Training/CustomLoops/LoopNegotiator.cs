using System.Diagnostics;
using System.Runtime.InteropServices;

namespace Skein.Training;

/// <summary>The next thing that a rank wants to do with the others. Within an iteration, an earlier member is served first.</summary>
internal enum LoopOperation
{
    Compare,
    Save,
    Inference,
    Forward,
    Backward,
    Step,
    Reduce,
    Gather,

    /// <summary>Leave a loop with <c>break</c>.</summary>
    Break,

    /// <summary>Begin a loop's next iteration.</summary>
    NextIteration,

    /// <summary>End a loop.</summary>
    EndLoop,

    /// <summary>Dispose the <see cref="DistributedLoop"/>.</summary>
    Finish,

    /// <summary>Wait until all ranks have reached the place of a restored state.</summary>
    AwaitFastForward,
}

/// <summary>A rank's message in a meeting.</summary>
/// <param name="Operation">What it wants to do.</param>
/// <param name="Subject">The depth of the loop, or the index of the optimizer or model.</param>
/// <param name="Weight">The weight of its loss or metric, or its number of rows.</param>
/// <param name="Value">The metric, the clipping norm, the size of a row or a checksum.</param>
internal readonly record struct LoopProposal(LoopOperation Operation, int Subject = 0, double Weight = 0, double Value = 0)
{
    public long LogicalTime { get; init; }

    public long LearningRatesHash { get; init; }

    public long SkippedSteps { get; init; }

    public ControlRequests Requests { get; init; }

    public bool WantsSnapshot { get; init; }

    public bool HasGradients { get; init; }

    /// <summary>Whether it has just been restored, and so may have to catch up with ranks that were further on.</summary>
    public bool MayLag { get; init; }
}

/// <summary>
/// Keeps the ranks of a <see cref="DistributedLoop"/> together, although the program may take another branch on each. Before any
/// collective, all ranks gather their announcements. The earliest one is served, and ranks that wanted something else assist it and ask
/// again. So a rank can skip a step, leave a loop or save the model alone, and a real disagreement is an error instead of a hang.
/// </summary>
/// <remarks>The announcements cost one small all-gather per step.</remarks>
internal sealed class LoopNegotiator(LoopJob job)
{
    private LoopProposal[] proposals = [];
    private long skippedSteps;

    /// <summary>Does this rank's part in a call that only other ranks have made.</summary>
    public Action<LoopProposal>? ShadowOperation { get; set; }

    /// <summary>The latest announcements, by rank.</summary>
    public ReadOnlySpan<LoopProposal> Proposals => proposals;

    /// <summary>The announcement that the latest meeting has served.</summary>
    public LoopProposal Selected { get; private set; }

    /// <summary>Whether all ranks wanted that.</summary>
    public bool IsUnanimous { get; private set; }

    /// <summary>The number of meetings so far.</summary>
    public long Round { get; private set; }

    /// <summary>The ranks' requests in the latest meeting, until a boundary has served them.</summary>
    public ControlRequests Requests { get; set; }

    /// <summary>Whether a rank has asked for a recovery point, until a boundary has taken one.</summary>
    public bool IsSnapshotRequested { get; set; }

    /// <inheritdoc cref="LoopProposal.MayLag"/>
    public bool MayLag { get; set; }

    /// <summary>Another rank's <see cref="LoopOperation.Break"/>, until this rank has left that loop too.</summary>
    public LoopProposal? PendingBreak { get; set; }

    /// <summary>Whether the program's calls reach the other ranks. Otherwise it runs code whose effect is dropped.</summary>
    public bool CanNegotiate => !job.IsRecovering && !job.HasEnded && PendingBreak is null;

    /// <summary>Returns whether a rank takes part in the served call.</summary>
    public bool IsParticipant(in LoopProposal rank) => rank.LogicalTime == Selected.LogicalTime && rank.Operation == Selected.Operation;

    /// <summary>Returns the sum of the weights of the ranks that take part.</summary>
    public double SumWeights()
    {
        double sum = 0;
        foreach (LoopProposal rank in proposals) sum += IsParticipant(rank) ? rank.Weight : 0;
        return sum;
    }

    /// <inheritdoc cref="Negotiate(LoopProposal)"/>
    public bool Negotiate(LoopOperation operation) => Negotiate(new LoopProposal(operation));

    /// <summary>Meets the other ranks until this rank is served. Returns false if they have left the loop instead. Collective.</summary>
    public bool Negotiate(LoopProposal local)
    {
        while (PendingBreak is null)
        {
            if (NegotiateOnce(local)) return true;
        }

        return false;
    }

    /// <summary>Meets the other ranks once. Returns false if it has assisted them instead. Collective.</summary>
    public bool NegotiateOnce(LoopProposal local)
    {
        LoopGeneration fit = job.Generation;
        local = local with
        {
            LogicalTime = local.Operation == LoopOperation.AwaitFastForward ? long.MaxValue : job.Position.LogicalTime,
            LearningRatesHash = job.Models.HashLearningRates(),
            SkippedSteps = skippedSteps,
            Requests = fit.State!.ReadLocalRequests(),
            WantsSnapshot = fit.Snapshots?.IsCopyDue == true,
            MayLag = MayLag || job.Position.IsFastForwarding,
        };
        Exchange(fit, local);
        if (!IsUnanimous) CheckAbsentRanks();
        if (Selected.Operation == LoopOperation.Step || (IsUnanimous && Selected.Operation is LoopOperation.NextIteration or LoopOperation.EndLoop)) SynchronizeSchedules();
        if (IsParticipant(local)) return true;

        if (Selected.Operation == LoopOperation.Step) skippedSteps++;
        if (Selected.Operation == LoopOperation.Break) PendingBreak = Selected;
        else ShadowOperation?.Invoke(Selected);
        return false;
    }

    /// <summary>Names the ranks whose announcements meet a condition.</summary>
    public string FormatRanks(Func<LoopProposal, bool> condition)
    {
        int[] ranks = [.. Enumerable.Range(0, proposals.Length).Where(rank => condition(proposals[rank]))];
        return ranks.Length == 1 ? $"rank {ranks[0]}" : $"ranks {RankList.Format(ranks)}";
    }

    private static string Describe(LoopOperation operation) => operation switch
    {
        LoopOperation.Backward or LoopOperation.Step => $"called {operation}",
        LoopOperation.NextIteration => "began an iteration",
        LoopOperation.EndLoop => "reached the end of a loop",
        _ => $"disposed the {nameof(DistributedLoop)}",
    };

    private void Exchange(LoopGeneration fit, LoopProposal local)
    {
        if (proposals.Length != fit.Group.WorldSize) proposals = new LoopProposal[fit.Group.WorldSize];
        proposals[0] = local;
        if (proposals.Length > 1)
        {
            long start = Stopwatch.GetTimestamp();
            fit.Group.AllGather(MemoryMarshal.AsBytes(new ReadOnlySpan<LoopProposal>(in local)), MemoryMarshal.AsBytes(proposals.AsSpan()));
            fit.Strategy.AddCommunicationTime(Stopwatch.GetElapsedTime(start));
        }

        Round++;
        Selected = proposals[0];
        Requests = ControlRequests.None;
        foreach (LoopProposal rank in proposals)
        {
            if (rank.LogicalTime < Selected.LogicalTime || (rank.LogicalTime == Selected.LogicalTime && rank.Operation < Selected.Operation)) Selected = rank;
            Requests |= rank.Requests;
            IsSnapshotRequested |= rank.WantsSnapshot;
        }

        IsUnanimous = true;
        foreach (LoopProposal rank in proposals)
        {
            bool isPresent = IsParticipant(rank);
            IsUnanimous &= isPresent;
            if (isPresent && rank.Subject != Selected.Subject && !Selected.MayLag) ThrowDisagreement(other => other.Subject != Selected.Subject);
        }

        if (IsUnanimous && Selected.Operation != LoopOperation.AwaitFastForward) MayLag = false;
    }

    private void CheckAbsentRanks()
    {
        switch (Selected.Operation)
        {
            case LoopOperation.Backward or LoopOperation.Step:
                // A rank can skip a step only until it has begun another.
                bool isElsewhere = Array.Exists(proposals, rank => !IsParticipant(rank) && (rank.LogicalTime != Selected.LogicalTime || rank.Operation == LoopOperation.Step));
                if (isElsewhere) ThrowDisagreement(rank => !IsParticipant(rank));
                break;
            case LoopOperation.NextIteration or LoopOperation.EndLoop or LoopOperation.Finish when !Selected.MayLag:
                ThrowDisagreement(rank => !IsParticipant(rank));
                break;
        }
    }

    private void ThrowDisagreement(Func<LoopProposal, bool> isOdd) => job.Fail(new InvalidOperationException(
        $"{FormatRanks(rank => !isOdd(rank))} {Describe(Selected.Operation)} after step {job.Generation.Steps}, but {FormatRanks(isOdd)} went on to "
        + "another step or loop: run the same loops on every rank, not only if IsMain, and instead of skipping a step, pass weight: 0"));

    // Ranks that update with different rates would drift apart. One that has skipped a step has also skipped its scheduler's.
    private void SynchronizeSchedules()
    {
        int leader = -1;
        bool differ = false, hasSkipped = !IsUnanimous;
        for (int rank = 0; rank < proposals.Length; rank++)
        {
            differ |= proposals[rank].LearningRatesHash != proposals[0].LearningRatesHash;
            hasSkipped |= proposals[rank].SkippedSteps > 0;
            if (IsParticipant(proposals[rank]) && (leader < 0 || proposals[rank].SkippedSteps < proposals[leader].SkippedSteps)) leader = rank;
        }

        if (!differ) return;
        job.Models.BroadcastSchedules(job.Generation.Group, leader);
        skippedSteps = 0;
        if (hasSkipped) return;
        job.Warn("the ranks' learning rates differ, so all take those of rank 0: step the scheduler on every rank, and give it a metric "
            + "from Mean or Sum");
    }
}
