using System.Diagnostics;
using Skein.Collectives.Primitives;
using Skein.Core.Chaos;
using Skein.Training.Loop;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Implements <see cref="DistributedLoop.Step"/> and <see cref="DistributedLoop.Backward"/>, like <c>accelerator.backward</c> and
/// <c>optimizer.step</c> in Hugging Face Accelerate. A step has these parts:
/// <list type="number">
/// <item>The ranks negotiate: they all-gather that they want to step, and the weights of their losses (by default, their samples).</item>
/// <item>Each rank computes its fraction of the total weight, by which its mean loss counts in the global batch's.</item>
/// <item><see cref="LoopUpdates"/> runs the backward pass, reduces the gradients, and steps the optimizers.</item>
/// </list>
/// </summary>
/// <remarks>
/// <c>Backward</c> runs parts 1 and 2, and a backward pass under <c>no_sync</c>.
/// <para>
/// The ranks negotiate because the program may skip a call on some of them. Each rank proposes its next operation, and all select the one
/// that comes earliest in the loop. A rank that has proposed a later one <em>shadows</em> the selected operation, as in PyTorch's
/// <c>Join</c>: it takes part in the collectives without a loss. A negotiation is <em>unanimous</em> if no rank shadows.
/// </para>
/// <para>
/// On a network, negotiating first would add a round trip to the step. So a rank <em>commits</em> to a plain step: it assumes that all
/// ranks take it, and negotiates in the background. Before the update, it corrects the gradient for any rank that has shadowed. Under local
/// SGD, a step that does not communicate is not negotiated at all.
/// </para>
/// <para>
/// After a restore, the program <em>fast-forwards</em>: it runs on to the saved iteration, and its calls on the way have no effect.
/// </para>
/// </remarks>
internal sealed class LoopSteps
{
    private readonly LoopJob job;
    private readonly LoopNegotiator negotiator;
    private readonly LoopRecovery recovery;
    private readonly LoopStepChecks checks;
    private readonly LoopUpdates updates;

    // Whether the program has ever called Backward.
    private bool hasEverAccumulated;

    // Whether the current call is the first of its loop, and whether the current iteration has called Step or Backward.
    private bool isFirstCall;
    private bool hasIterationTrained;

    // The optimizer of each Step in the latest iteration that has trained.
    private readonly List<int> steppedOptimizers = [LoopModels.AllOptimizers];

    public LoopSteps(LoopJob job, LoopNegotiator negotiator, LoopRecovery recovery)
    {
        this.job = job;
        this.negotiator = negotiator;
        this.recovery = recovery;
        checks = new LoopStepChecks(job, negotiator);
        updates = new LoopUpdates(job, checks);
        CatchUp = new LoopCatchUp(job, updates);
    }

    public LoopCatchUp CatchUp { get; }

    /// <inheritdoc cref="LoopUpdates.HasSteppedAll"/>
    public bool HasSteppedAll => updates.HasSteppedAll;

    /// <inheritdoc cref="LoopUpdates.HasAccumulated"/>
    public bool HasAccumulated => updates.HasAccumulated;

    private LoopLocalSteps LocalSteps => job.LocalSteps;

    // Whether the call needs collectives besides the strategy's, or must tell a rank of local SGD that skips it that its loop trains.
    private bool NeedsNegotiationFirst =>
        job.Gathers.IsBackwardCollective || job.Models.HaveUnfrozen || (isFirstCall && LocalSteps.AreActive);

    public void BeginIteration()
    {
        hasIterationTrained = false;
        updates.BeginIteration();
        job.Updates.AcceptWeights();
        job.Gathers.Reset();
        LocalSteps.BeginIteration();
    }

    /// <summary>Called after the program's loop body. Under local SGD, it makes up for a step that this rank has skipped.</summary>
    public void EndIteration(LoopLevel level)
    {
        LocalSteps.EndIteration(hasIterationTrained);
        bool stepsInEveryIteration = level is { HasTrained: true, Kind: not LoopKind.Epochs, InnerLoopCount: 0 } && !hasEverAccumulated;
        // The ranks synchronize after the same number of steps, and this rank cannot know whether the others have skipped too.
        if (stepsInEveryIteration && !hasIterationTrained && !job.HasEnded && LocalSteps.AreActive)
        {
            negotiator.CountSkippedStep();
            isFirstCall = false;
            if (job.Updates.TakesSteps) CountProgramStep();
            else Array.ForEach([.. steppedOptimizers], optimizer => Step(loss: null, maxNorm: null, optimizer, weight: null));
        }

        job.Gradients.DiscardSetAside();
    }

    /// <inheritdoc cref="DistributedLoop.Step"/>
    public float Step(Tensor? loss, double? maxNorm, int optimizer, double? weight)
    {
        try
        {
            if (TryBeginCall(loss, weight))
            {
                steppedOptimizers.Add(optimizer);
                InjectFaults();
                double localWeight = loss is null ? 0 : ComputeWeight(weight);
                // The proposal carries the call's arguments to the ranks that shadow it. A maxNorm of 0 stands for no clipping.
                var proposal = new LoopProposal(LoopOperation.Step, Subject: optimizer, Weight: localWeight, Value: maxNorm ?? 0);
                float? result = LocalSteps.AreActive
                    ? StepLocally(loss, proposal, hasWeight: weight is not null)
                    : StepTogether(loss, proposal, hasWeight: weight is not null);
                if (result is { } meanLoss) return meanLoss;
            }
        }
        catch (SkeinException error)
        {
            HandleFailure(error);
        }

        // The step has no effect: a restored checkpoint contains it, a recovery will repeat it, or another rank has left the loop.
        updates.DiscardGradients();
        return (float)(loss?.ReadNumber() ?? 0);
    }

    /// <inheritdoc cref="DistributedLoop.Backward"/>
    public void Backward(Tensor loss, double? weight)
    {
        if (!TryBeginCall(loss, weight)) return;
        try
        {
            hasEverAccumulated = true;
            double localWeight = ComputeWeight(weight);
            bool negotiates = !LocalSteps.AreActive || NeedsNegotiationFirst;
            if (negotiates && !negotiator.Negotiate(new LoopProposal(LoopOperation.Backward, Weight: localWeight))) return;
            bool runsOnAllRanks = !negotiates || negotiator.IsUnanimous;
            PrepareModels(loss, runsOnAllRanks);

            double fraction = LocalSteps.AreActive
                ? LocalSteps.EstimateFraction(localWeight, isGiven: weight is not null)
                : ComputeFraction(localWeight);
            updates.Accumulate(loss, fraction, runsOnAllRanks);
        }
        catch (SkeinException error)
        {
            HandleFailure(error);
        }
    }

    /// <summary>Called inside the program's own backward pass. Returns false if that pass must have no effect.</summary>
    public bool TryBeginProgramPass()
    {
        if (job.IsRecovering || !TryRecordTraining()) return false;
        if (updates.HasAccumulated)
        {
            throw StopExit.Refuse("the program's own loss.backward() follows loop.Backward(loss), whose gradients are not reduced yet: use "
                + "only one of the two in a step");
        }

        job.Generation.IsAtResumePoint = false;
        job.Precision.ReportMissedCalls();
        checks.CheckPosition(hasLoss: true);
        InjectFaults();
        return true;
    }

    /// <summary>Records that the program has run a backward pass of its own, without a step.</summary>
    public void RecordAccumulation() => hasEverAccumulated = true;

    /// <summary>Records that the models hold gradients of <c>Backward</c> from another rank, or from a restored state.</summary>
    public void RecordUnreducedGradients()
    {
        updates.HasAccumulated = true;
        hasEverAccumulated = true;
    }

    /// <summary>Counts a step that the program has taken itself. Under local SGD, the ranks may then synchronize. Collective.</summary>
    public void CountProgramStep()
    {
        try
        {
            var proposal = new LoopProposal(LoopOperation.Step, Subject: LoopModels.AllOptimizers);
            LocalSteps.CheckSupported();
            if (!LocalSteps.AreActive)
            {
                updates.Run(loss: null, UpdatePlan.Of(proposal, fraction: 0));
                return;
            }

            LocalSteps.HaveDiverged = true;
            if (negotiator.CanNegotiate) StepLocally(loss: null, proposal, hasWeight: false);
        }
        catch (SkeinException error)
        {
            HandleFailure(error);
        }
    }

    /// <summary>Takes part, without a loss, in a <c>Backward</c> or <c>Step</c> that only other ranks have called. Collective.</summary>
    public void ShadowOperation(LoopProposal selected)
    {
        // A committed rank is already in its step.
        if (selected.Operation is not (LoopOperation.Backward or LoopOperation.Step) || negotiator.IsInBackground) return;
        // The operation changes this rank's state, and makes the current loop a training loop, as the rank's own call would have.
        job.Generation.IsAtResumePoint = false;
        job.Position.RecordTraining();
        if (!LocalSteps.AreActive) job.Updates.HandOver();
        if (selected.Operation == LoopOperation.Backward)
        {
            PrepareModels(loss: null, runsOnAllRanks: false);
            RecordUnreducedGradients();
            return;
        }

        if (selected.Synchronizes) CatchUp.SkipToSynchronization(selected.Subject);
        RunNegotiatedStep(loss: null, fraction: 0);
    }

    /// <summary>Joins the collectives of a step to which other ranks had committed when a rank left the loop. Collective.</summary>
    public void JoinCommittedStep(LoopProposal committed)
    {
        updates.DiscardGradients();
        if (committed.Synchronizes) CatchUp.SkipToSynchronization(committed.Subject);
        updates.Run(loss: null, UpdatePlan.Of(committed, fraction: 0) with { Confirm = LocalSteps.AreActive ? null : static () => 0 });
    }

    /// <summary>Takes a step whose gradients the ranks average. Returns null if another rank has left the loop. Collective.</summary>
    private float? StepTogether(Tensor? loss, LoopProposal proposal, bool hasWeight)
    {
        // The correction for a shadowing rank scales the whole gradient, which must therefore come from this loss alone.
        bool isPlainStep = loss is not null && !hasWeight && !hasEverAccumulated && !job.Models.BatchNorm.HasLayers;
        if (!isPlainStep || !MayCommit() || job.Position.BatchSizes is not { Global: > 0 and int samples })
        {
            if (!negotiator.Negotiate(proposal)) return null;
            return RunNegotiatedStep(loss, ComputeFraction(proposal.Weight));
        }

        UpdatePlan plan = UpdatePlan.Of(proposal, proposal.Weight / samples) with { Confirm = ConfirmStep };
        float meanLoss = RunCommittedStep(loss, proposal with { AssumedWeight = samples }, plan);
        return negotiator.PendingBreak is null ? meanLoss : null;
    }

    /// <summary>Takes a step of local SGD. Returns null if another rank has left the loop.</summary>
    private float? StepLocally(Tensor? loss, LoopProposal proposal, bool hasWeight)
    {
        double fraction = loss is null ? 0 : LocalSteps.EstimateFraction(proposal.Weight, hasWeight);
        proposal = proposal with { Synchronizes = LocalSteps.DoesStepCommunicate(proposal.Subject) };
        if (proposal.Synchronizes && MayCommit()) return RunCommittedStep(loss, proposal, UpdatePlan.Of(proposal, fraction));
        if (proposal.Synchronizes || NeedsNegotiationFirst)
        {
            if (!negotiator.Negotiate(proposal)) return null;
            return RunNegotiatedStep(loss, fraction);
        }

        PrepareModels(loss, runsOnAllRanks: true);
        return updates.Run(loss, UpdatePlan.Of(proposal, fraction));
    }

    private bool MayCommit() => negotiator.CanRunInBackground && job.Models.Optimizers.Count == 1 && !NeedsNegotiationFirst;

    /// <summary>Runs a step while it is being negotiated in the background. Collective.</summary>
    private float RunCommittedStep(Tensor? loss, LoopProposal proposal, UpdatePlan plan)
    {
        PrepareModels(loss, runsOnAllRanks: true);
        negotiator.BeginInBackground(proposal);
        float meanLoss;
        try
        {
            meanLoss = updates.Run(loss, plan);
        }
        catch
        {
            // The negotiation must not outlive the step. If it has found a mismatch, that is the cause.
            negotiator.WaitForBackground();
            throw;
        }

        negotiator.CompleteCommittedStep();
        return meanLoss;
    }

    /// <summary>Runs the step that the ranks have just negotiated. Collective.</summary>
    private float RunNegotiatedStep(Tensor? loss, double fraction)
    {
        PrepareModels(loss, negotiator.IsUnanimous);
        bool followsCommitted = negotiator.AssumedWeight is not null;
        // A shadowing rank has no arguments of its own, so all ranks use those of the selected proposal.
        UpdatePlan plan = UpdatePlan.Of(negotiator.Selected, fraction) with
        {
            RunsOnAllRanks = negotiator.IsUnanimous,
            Confirm = followsCommitted ? ConfirmStep : null,
        };
        float meanLoss = updates.Run(loss, plan);
        negotiator.CompleteCommittedStep();
        return meanLoss;
    }

    /// <inheritdoc cref="UpdatePlan.Confirm"/>
    private double ConfirmStep()
    {
        negotiator.CompleteCommittedStep();
        return negotiator.PendingBreak is null ? negotiator.SumWeights() / negotiator.AssumedWeight!.Value : 0;
    }

    /// <summary>Returns the weight of this rank's loss: by default its number of samples, and 0 if its only sample is a dummy.</summary>
    private double ComputeWeight(double? given) => job.Position.BatchSizes switch
    {
        { Local: 0 } => 0,
        { Local: int samples } => given ?? samples,
        null => given ?? 1,
    };

    private double ComputeFraction(double localWeight) =>
        localWeight > 0 ? localWeight / (negotiator.AssumedWeight ?? negotiator.SumWeights()) : 0;

    /// <summary>Validates a call, and attaches the models if necessary. Returns false if the call must have no effect.</summary>
    private bool TryBeginCall(Tensor? loss, double? weight)
    {
        LoopStepChecks.CheckArguments(loss, weight);
        recovery.EnsureAttached();
        job.Updates.HandOver();
        job.Site?.RecordStep(hasLoss: loss is not null, weight);
        if (!TryRecordTraining()) return false;
        job.Review.BeginStep();
        return negotiator.CanNegotiate;
    }

    /// <summary>Records that the current iteration trains. Returns false while the program fast-forwards.</summary>
    private bool TryRecordTraining()
    {
        if (job.Position.IsFastForwarding) return false;
        if (!hasIterationTrained || job.Position.Current.Kind is LoopKind.Program or LoopKind.Epochs) steppedOptimizers.Clear();
        hasIterationTrained = true;
        // This tells training loops, which a resumed program must not repeat, from evaluation loops.
        isFirstCall = !job.Position.Current.HasTrained;
        job.Position.RecordTraining();
        checks.WarnIfCheckpointsAreDelayed();
        return true;
    }

    /// <summary>Registers newly unfrozen parameters with the strategies, and checks the call for common mistakes. Collective.</summary>
    private void PrepareModels(Tensor? loss, bool runsOnAllRanks)
    {
        if (!runsOnAllRanks) checks.FailIfBackwardIsCollective();
        LocalSteps.CheckSupported();
        job.Gathers.CheckLoss(loss);
        // Attaching again starts a new round of local SGD, from equal weights.
        if (job.Models.HaveUnfrozen) LocalSteps.Average();
        foreach (LoopModel model in job.Models.All) model.ReattachIfUnfrozen();
        checks.CheckPosition(hasLoss: loss is not null);
        if (loss is null && updates.HasAccumulated) checks.CheckAccumulatedGradients();
    }

    private void HandleFailure(SkeinException error)
    {
        // A step outside all loops cannot be repeated, so even an elastic job ends.
        if (job.Position.Current.Depth == 0) job.Fail(error);
        job.HandleFailure(error);
    }

    // Applies the faults that --chaos plans for this step.
    private void InjectFaults()
    {
        InjectedFaults faults = InjectedFaults.OfThisProcess;
        faults.BeforeStep(job.Generation.Steps + 1, draw => BitFlip.In(job.Generation.Strategy.Layout.Holders(job.Models.First), draw));
        if (faults.Slowdown > 1) Task.Delay(Stopwatch.GetElapsedTime(updates.LastStepEnd) * (faults.Slowdown - 1)).Block();
    }
}
