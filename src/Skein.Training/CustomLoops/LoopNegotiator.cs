using System.Diagnostics;
using System.Diagnostics.CodeAnalysis;
using System.Runtime.InteropServices;
using Skein.Collectives.Primitives;
using Skein.Core.Notices;
using Skein.Training.Strategies;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Makes all ranks of a <see cref="DistributedLoop"/> run the same collectives in the same order, although the program may take a
/// different branch on each rank. Like Horovod, it <em>negotiates</em> before every collective operation:
/// <list type="number">
/// <item>The ranks all-gather their proposals, each of which names the rank's next operation.</item>
/// <item>All ranks select the earliest proposal: by logical time (the iteration), and then in the order of the operations.</item>
/// <item>The ranks that proposed it are its <em>participants</em>, and run it.</item>
/// <item>The other ranks <em>shadow</em> it, as in PyTorch's <c>Join</c>: they join its collectives without data, and propose again.</item>
/// </list>
/// So one rank can skip a step, break out of a loop or save the model alone, and a real mismatch is an error instead of a hang.
/// </summary>
/// <remarks>
/// The negotiation costs one small all-gather per step. On a network, it has a process group of its own, so that a rank can <em>commit</em>
/// to a step: the rank runs the step's collectives at once, and negotiates on another thread. The other ranks must then join those
/// collectives, even if a <c>break</c> is selected instead.
/// </remarks>
internal sealed class LoopNegotiator(LoopJob job)
{
    private LoopProposal[] proposals = [];
    private long skippedSteps;
    private bool isInHook;

    // The hash of the learning rates that all ranks last had; null before the first comparison.
    private long? agreedRatesHash;

    // The negotiation of the step to which this rank has committed.
    private Task? background;

    // Whether ranks have committed to the selected step, and the schedules have yet to be compared.
    private bool isStepIncomplete;

    // The logical time from which ranks of local SGD negotiate again at a boundary.
    private long nextCheck;

    /// <summary>The ranks, for negotiations and for the collectives that a rank may have to shadow in the background.</summary>
    public ProcessGroup Group => job.Generation.ControlGroup;

    /// <summary>Runs this rank's side of the collectives of an operation that only other ranks have proposed.</summary>
    public Action<LoopProposal>? ShadowOperation { get; set; }

    /// <summary>Joins the collectives of a step to which other ranks have committed, although a <c>break</c> is selected.</summary>
    public Action<LoopProposal>? JoinCommittedStep { get; set; }

    /// <summary>The proposals of the latest round, indexed by rank.</summary>
    public ReadOnlySpan<LoopProposal> Proposals => proposals;

    /// <summary>The proposal that the latest round has selected.</summary>
    public LoopProposal Selected { get; private set; }

    /// <summary>Whether every rank is a participant of the selected operation.</summary>
    public bool IsUnanimous { get; private set; }

    /// <summary>The total weight that committed ranks have assumed in the latest round; null if no rank has assumed one.</summary>
    public double? AssumedWeight { get; private set; }

    /// <summary>Whether this rank may commit to a step.</summary>
    public bool CanRunInBackground => Group != job.Group && !MayLag;

    /// <summary>Whether this rank has committed to a step that is still being negotiated.</summary>
    public bool IsInBackground { get; private set; }

    /// <summary>Whether ranks of local SGD must negotiate at this boundary; see <see cref="LoopLocalSteps"/>.</summary>
    public bool IsCheckDue => job.Position.LogicalTime >= nextCheck;

    /// <summary>The number of rounds so far.</summary>
    public long Round { get; private set; }

    /// <summary>All ranks' requests to save, stop or resize in the latest round, until an iteration boundary has handled them.</summary>
    public ControlRequests Requests { get; set; }

    /// <summary>Whether any rank has asked for a rollback snapshot, until an iteration boundary has captured it.</summary>
    public bool IsSnapshotRequested { get; set; }

    /// <inheritdoc cref="LoopProposal.MayLag"/>
    public bool MayLag { get; set; }

    /// <summary>The proposal of a rank that has left a loop with <c>break</c>, until this rank has left that loop too.</summary>
    public LoopProposal? PendingBreak { get; set; }

    /// <summary>False while the program's calls must have no effect: during a recovery, after a <c>break</c>, or after the end.</summary>
    public bool CanNegotiate => !job.IsRecovering && !job.HasEnded && PendingBreak is null;

    /// <inheritdoc cref="Negotiate(LoopProposal)"/>
    public bool Negotiate(LoopOperation operation) => Negotiate(new LoopProposal(operation));

    /// <summary>
    /// Negotiates until this rank's proposal is selected. Returns false if another rank breaks out of the loop first. Collective.
    /// </summary>
    public bool Negotiate(LoopProposal local)
    {
        while (PendingBreak is null)
        {
            if (NegotiateOnce(local)) return true;
        }

        return false;
    }

    /// <summary>
    /// Like <see cref="Negotiate(LoopProposal)"/>, but a mismatch only throws, because the caller is inside a backward pass.
    /// </summary>
    public bool NegotiateInHook(LoopProposal local)
    {
        isInHook = true;
        try
        {
            return Negotiate(local);
        }
        finally
        {
            isInHook = false;
        }
    }

    /// <summary>Runs one round. Returns false if another rank's operation was selected, which this rank has shadowed. Collective.</summary>
    public bool NegotiateOnce(LoopProposal local)
    {
        local = AddStatus(local);
        AllGatherProposals(local);
        SelectEarliestProposal();
        MergeRequests();
        if (!IsUnanimous) CheckAbsentRanks();

        // A restore has replaced the rates, and a new rank does not know the earlier ones.
        if (Selected.Operation == LoopOperation.AwaitFastForward || Selected.MayLag) agreedRatesHash = null;
        bool isStep = Selected.Operation == LoopOperation.Step;
        bool isCommonPoint = IsUnanimous
            && Selected.Operation is LoopOperation.ProgramBackward or LoopOperation.NextIteration or LoopOperation.EndLoop;
        int committed = Array.FindIndex(proposals, static proposal => proposal.IsCommitted);
        // A committed rank is still using its learning rates.
        isStepIncomplete = isStep && committed >= 0;
        if ((isStep && !isStepIncomplete) || isCommonPoint) SynchronizeSchedules();
        bool mustJoin = Selected.Operation == LoopOperation.Break && committed >= 0 && !IsInBackground;
        if (mustJoin) JoinCommittedStep?.Invoke(proposals[committed]);
        if (IsParticipant(local)) return true;

        if (isStep) skippedSteps++;
        if (Selected.Operation == LoopOperation.Break) PendingBreak = Selected;
        else ShadowOperation?.Invoke(Selected);
        return false;
    }

    /// <summary>Commits to a step, and negotiates it on another thread. Collective.</summary>
    public void BeginInBackground(LoopProposal step)
    {
        IsInBackground = true;
        background = Task.Run(() => Negotiate(step with { IsCommitted = true }));
    }

    /// <summary>Waits for the negotiation of this rank's committed step, if there is one, and throws its error.</summary>
    public void WaitForBackground()
    {
        if (background is not { } negotiation) return;
        try
        {
            using (job.Generation.Strategy.TimeCommunication()) negotiation.Block();
        }
        catch (InvalidOperationException mismatch)
        {
            job.Fail(mismatch);
        }
        finally
        {
            background = null;
            IsInBackground = false;
        }
    }

    /// <summary>Completes the negotiation of a step to which any rank has committed, once its gradients are reduced. Collective.</summary>
    public void CompleteCommittedStep()
    {
        WaitForBackground();
        if (!isStepIncomplete) return;
        isStepIncomplete = false;
        SynchronizeSchedules();
    }

    /// <summary>Records a step or an epoch's end that this rank has skipped, and perhaps its scheduler's step.</summary>
    public void CountSkippedStep() => skippedSteps++;

    /// <summary>Ends the job. In the background it only throws, because the program's thread is still using the strategy.</summary>
    [DoesNotReturn]
    public void Fail(string message) => Fail(DescribeMismatch(message));

    /// <inheritdoc cref="Fail(string)"/>
    [DoesNotReturn]
    public void Fail(InvalidOperationException error)
    {
        if (!IsInBackground && !isInHook) job.Fail(error);
        throw error;
    }

    /// <summary>Creates the error for ranks that are out of step. Its inner exception says that the state is still worth saving.</summary>
    public static InvalidOperationException DescribeMismatch(string message) =>
        new(message, new CollectiveMismatchException("the ranks call different operations"));

    /// <summary>Returns whether a proposal is for the selected operation, in the same iteration.</summary>
    public bool IsParticipant(in LoopProposal proposal) =>
        proposal.LogicalTime == Selected.LogicalTime && proposal.Operation == Selected.Operation;

    /// <summary>Returns the sum of the participants' weights.</summary>
    public double SumWeights()
    {
        double sum = 0;
        foreach (LoopProposal proposal in proposals) sum += IsParticipant(proposal) ? proposal.Weight : 0;
        return sum;
    }

    /// <summary>Lists the ranks that are not participants, for a message.</summary>
    public string FormatAbsentRanks() => FormatRanks(IsAbsent);

    /// <summary>Lists the ranks whose proposals satisfy a condition, for a message.</summary>
    public string FormatRanks(Func<LoopProposal, bool> condition)
    {
        int[] ranks = [.. Enumerable.Range(0, proposals.Length).Where(rank => condition(proposals[rank]))];
        return ranks.Length == 1 ? $"rank {ranks[0]}" : $"ranks {RankList.Format(ranks)}";
    }

    private static string Describe(LoopOperation operation) => operation switch
    {
        LoopOperation.Backward or LoopOperation.Step => $"called {operation}",
        LoopOperation.ProgramBackward => "called backward()",
        LoopOperation.NextIteration => "began an iteration",
        LoopOperation.EndLoop => "reached the end of a loop",
        _ => $"disposed the {nameof(DistributedLoop)}",
    };

    private bool IsAbsent(LoopProposal proposal) => !IsParticipant(proposal);

    private LoopProposal AddStatus(LoopProposal local) => local with
    {
        // After a restore, the ranks fast-forward their loops to the saved position. A rank that has arrived is selected last.
        LogicalTime = local.Operation == LoopOperation.AwaitFastForward ? long.MaxValue : job.Position.LogicalTime,
        LearningRatesHash = job.Models.HashLearningRates(),
        SkippedSteps = skippedSteps,
        IterationsPerCheck = job.LocalSteps.IterationsPerCheck,
        Requests = job.Generation.State!.ReadLocalRequests(),
        WantsSnapshot = job.Generation.Snapshots?.IsCopyDue == true,
        MayLag = MayLag || job.Position.IsFastForwarding,
    };

    private void AllGatherProposals(LoopProposal local)
    {
        if (proposals.Length != job.Group.WorldSize) proposals = new LoopProposal[job.Group.WorldSize];
        proposals[0] = local;
        if (proposals.Length == 1) return;
        long start = Stopwatch.GetTimestamp();
        Group.AllGather(MemoryMarshal.AsBytes(new ReadOnlySpan<LoopProposal>(in local)), MemoryMarshal.AsBytes(proposals.AsSpan()));
        if (!IsInBackground) job.Generation.Strategy.AddCommunicationTime(Stopwatch.GetElapsedTime(start));
    }

    /// <summary>Selects a proposal, and checks that the participants mean the same optimizer or loop.</summary>
    private void SelectEarliestProposal()
    {
        Round++;
        Selected = proposals[0];
        AssumedWeight = null;
        foreach (LoopProposal proposal in proposals)
        {
            bool isEarlier = proposal.LogicalTime < Selected.LogicalTime
                || (proposal.LogicalTime == Selected.LogicalTime && proposal.Operation < Selected.Operation);
            if (isEarlier) Selected = proposal;
            if (proposal.AssumedWeight > 0) AssumedWeight = proposal.AssumedWeight;
        }

        IsUnanimous = true;
        foreach (LoopProposal proposal in proposals)
        {
            IsUnanimous &= IsParticipant(proposal);
            bool hasOtherSubject = IsParticipant(proposal) && proposal.Subject != Selected.Subject;
            if (hasOtherSubject && !Selected.MayLag) FailWithMismatch(candidate => candidate.Subject != Selected.Subject);
        }

        if (IsUnanimous && Selected.Operation != LoopOperation.AwaitFastForward) MayLag = false;
    }

    /// <summary>
    /// Adopts the ranks' requests, which the next boundary handles. If a rank has already crossed that boundary, they wait for a later
    /// round.
    /// </summary>
    private void MergeRequests()
    {
        ControlRequests requests = ControlRequests.None;
        bool wantsSnapshot = false;
        int iterationsPerCheck = int.MaxValue;
        foreach (LoopProposal proposal in proposals)
        {
            if (proposal.LogicalTime != Selected.LogicalTime) return;
            requests |= proposal.Requests;
            wantsSnapshot |= proposal.WantsSnapshot;
            iterationsPerCheck = Math.Min(iterationsPerCheck, proposal.IterationsPerCheck);
        }

        Requests = requests;
        IsSnapshotRequested |= wantsSnapshot;
        nextCheck = Selected.Operation == LoopOperation.AwaitFastForward ? 0 : Selected.LogicalTime + iterationsPerCheck;
    }

    /// <summary>Ends the job if the ranks that are not participants cannot shadow the selected operation.</summary>
    private void CheckAbsentRanks()
    {
        bool isMismatch = Selected.Operation switch
        {
            LoopOperation.Backward or LoopOperation.Step => Array.Exists(proposals, IsInAnotherStep),
            LoopOperation.NextIteration or LoopOperation.EndLoop or LoopOperation.Finish => !Selected.MayLag,
            _ => false,
        };
        if (isMismatch) FailWithMismatch(IsAbsent);

        // A rank can skip a step only until it has begun another iteration or step.
        bool IsInAnotherStep(LoopProposal proposal) =>
            IsAbsent(proposal) && (proposal.LogicalTime != Selected.LogicalTime || proposal.Operation == LoopOperation.Step);
    }

    private void FailWithMismatch(Func<LoopProposal, bool> differs)
    {
        string localRemedy = job.LocalSteps.AreActive
            ? ". Under local SGD, each rank has its own loss, so decide by loop.Mean(loss)"
            : "";
        Fail($"{FormatRanks(proposal => !differs(proposal))} {Describe(Selected.Operation)} after step {job.Generation.Steps}, but "
            + $"{FormatRanks(differs)} went on to another step or loop: run the same loops on every rank, not only if IsMain, and instead "
            + $"of skipping a step, pass weight: 0{localRemedy}");
    }

    /// <summary>
    /// Broadcasts the learning-rate schedules if the ranks' rates differ, because the replicas would drift apart. A rank that has skipped a
    /// step has also skipped its scheduler's step, so the source is the participant with the fewest skipped steps. Collective.
    /// </summary>
    private void SynchronizeSchedules()
    {
        int source = -1;
        bool ratesDiffer = false;
        bool hasAnyRankSkipped = !IsUnanimous;
        for (int rank = 0; rank < proposals.Length; rank++)
        {
            LoopProposal proposal = proposals[rank];
            ratesDiffer |= proposal.LearningRatesHash != proposals[0].LearningRatesHash;
            hasAnyRankSkipped |= proposal.SkippedSteps > 0;
            if (IsParticipant(proposal) && (source < 0 || proposal.SkippedSteps < proposals[source].SkippedSteps)) source = rank;
        }

        if (!ratesDiffer)
        {
            agreedRatesHash = proposals[0].LearningRatesHash;
            return;
        }

        // A program may step its scheduler only on the main rank. Any other difference comes from each rank's own metric.
        bool haveOthersChanged = agreedRatesHash is { } agreed && proposals.Skip(1).Any(proposal => proposal.LearningRatesHash != agreed);
        if (haveOthersChanged && !hasAnyRankSkipped)
        {
            Fail($"the ranks' learning rates differ after step {job.Generation.Steps}, because each follows its own part of the data: "
                + "derive the rate from a value that all ranks share, as in scheduler.step(loop.Mean(loss))");
        }

        job.Models.BroadcastSchedules(Group, source);
        agreedRatesHash = proposals[source].LearningRatesHash;
        // If this rank is shadowing the current step, that skip has yet to affect its schedule.
        skippedSteps -= proposals[job.Group.Rank].SkippedSteps;
    }
}
