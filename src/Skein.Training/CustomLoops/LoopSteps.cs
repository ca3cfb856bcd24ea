using System.Diagnostics;
using Skein.Collectives;
using Skein.Collectives.Chaos;
using Skein.Training.LibTorch;
using Skein.Training.Optimizers;
using Skein.Training.Telemetry;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// The backward passes and updates of a <see cref="DistributedLoop"/>. Each rank's mean loss is scaled by its share of the global batch,
/// so that the strategy's average is the gradient of one process.
/// </summary>
internal sealed class LoopSteps
{
    // A norm takes a pass over the gradients, so only these first steps and the powers of two are watched for clipping.
    private const int WatchedSteps = 8;

    private readonly LoopJob job;
    private readonly LoopNegotiator negotiator;
    private readonly LoopRecovery recovery;

    // The optimizers of the running iteration. Their steps count as one, until any of them takes a second.
    private readonly HashSet<LoopOptimizer> stepped = [];
    private readonly LocalGradientNorm localNorm = new();
    private LoopGeneration? stepGeneration;
    private bool hasAccumulated;

    // The squared norm of the gradients after the last Backward; null if this step is not watched.
    private double? accumulatedNorm;
    private long lastEnd = Stopwatch.GetTimestamp();

    public LoopSteps(LoopJob job, LoopNegotiator negotiator, LoopRecovery recovery)
    {
        this.job = job;
        this.negotiator = negotiator;
        this.recovery = recovery;
        negotiator.ShadowOperation += ShadowOperation;
    }

    /// <summary>Whether every optimizer has stepped in the running iteration of this generation.</summary>
    public bool HasSteppedAll => stepped.Count == job.Models.Optimizers.Count && stepGeneration == job.Generation;

    public void BeginIteration() => stepped.Clear();

    /// <inheritdoc cref="DistributedLoop.Backward"/>
    public void Backward(Tensor loss, double? weight)
    {
        if (!Begin(loss, weight)) return;
        try
        {
            var proposal = new LoopProposal(LoopOperation.Backward, Weight: ComputeWeight(weight));
            if (!negotiator.Negotiate(proposal)) return;
            PrepareModels(loss);
            hasAccumulated = true;
            using Tensor scaled = loss * (job.Generation.Group.WorldSize * ComputeFraction(proposal));
            StepPhase before = job.Generation.State!.Clock.Enter(StepPhase.Backward);
            RunBackward(() => scaled.backward(), synchronized: null);
            job.Generation.State.Clock.Enter(before);
            bool isWatched = job.Generation.Group.WorldSize > 1 && (job.Generation.Steps < WatchedSteps || long.IsPow2(job.Generation.Steps));
            accumulatedNorm = isWatched ? MeasureGradients() : null;
        }
        catch (SkeinException error)
        {
            Handle(error);
        }
    }

    /// <inheritdoc cref="DistributedLoop.Step"/>
    public float Step(Tensor? loss, double? maxNorm, int optimizer, double? weight)
    {
        try
        {
            if (Begin(loss, weight))
            {
                InjectFaults();
                var proposal = new LoopProposal(LoopOperation.Step, optimizer, loss is null ? 0 : ComputeWeight(weight), maxNorm ?? 0);
                if (negotiator.Negotiate(proposal)) return Update(loss, ComputeFraction(proposal));
            }
        }
        catch (SkeinException error)
        {
            Handle(error);
        }

        ClearGradients(except: []);
        return (float)(loss?.ReadNumber() ?? 0);
    }

    /// <summary>Returns false if the call must have no effect, because a restored state has it already or it will be repeated.</summary>
    private bool Begin(Tensor? loss, double? weight)
    {
        if (loss is not null && loss.numel() != 1)
        {
            throw new ArgumentException($"the loss has the shape [{string.Join(", ", loss.shape)}]: pass its mean()", nameof(loss));
        }

        if (weight is { } given && !(double.IsFinite(given) && given >= 0))
        {
            throw new ArgumentOutOfRangeException(nameof(weight), weight, "the weight must be finite and at least 0");
        }

        recovery.EnsureAttached();
        if (job.Position.IsFastForwarding) return false;
        job.Position.RecordTraining();
        if (job.Position.Current is { Kind: LoopKind.Epochs } epoch && epoch.Draws > job.Checkpoints?.EverySteps)
        {
            job.Warn("checkpoints are saved only between epochs, because the steps are in a loop of the program's own: count them with "
                + "loop.Steps(n)");
        }

        return negotiator.CanNegotiate;
    }

    private void Handle(SkeinException error)
    {
        // Outside a loop, nothing could repeat the step.
        if (job.Position.Current.Depth == 0) job.Fail(error);
        job.HandleFailure(error);
    }

    private void ShadowOperation(LoopProposal selected)
    {
        if (selected.Operation is not (LoopOperation.Backward or LoopOperation.Step)) return;
        job.Generation.IsAtResumePoint = false;
        job.Position.RecordTraining();
        if (selected.Operation == LoopOperation.Step) Update(null, 0);
        else PrepareModels(null);
        hasAccumulated = selected.Operation == LoopOperation.Backward;
    }

    private double ComputeWeight(double? given) => job.Position.BatchSizes switch
    {
        { Local: 0 } => 0,
        { Local: var samples } => given ?? samples,
        null => given ?? 1,
    };

    private double ComputeFraction(LoopProposal proposal) => proposal.Weight > 0 ? proposal.Weight / negotiator.SumWeights() : 0;

    private void InjectFaults()
    {
        InjectedFaults faults = InjectedFaults.OfThisProcess;
        faults.BeforeStep(job.Generation.Steps + 1, draw => BitFlip.In(job.Generation.Strategy.Layout.Holders(job.Models.First), draw));
        if (faults.Slowdown > 1) Task.Delay(Stopwatch.GetElapsedTime(lastEnd) * (faults.Slowdown - 1)).Block();
    }

    /// <summary>Runs the step that the ranks have just agreed on, and returns its loss. Collective.</summary>
    private float Update(Tensor? loss, double fraction)
    {
        using DisposeScope scope = NewDisposeScope();
        LoopGeneration fit = job.Generation;
        LoopProposal selected = negotiator.Selected;
        IReadOnlyList<LoopOptimizer> all = job.Models.Optimizers;
        IReadOnlyList<LoopOptimizer> optimizers = selected.Subject == LoopModels.AllOptimizers ? all : [all[selected.Subject]];
        PrepareModels(loss);
        // The gradients of the other optimizers are kept only if the program has accumulated them, and not if this loss leaves them.
        LoopOptimizer[] accumulating = optimizers.Count == all.Count
            ? []
            : [.. all.Except(optimizers).Where(static other => other.Parameters.Any(LoopModel.HasGradient))];
        if (stepGeneration != fit || stepped.Overlaps(optimizers)) stepped.Clear();
        stepGeneration = fit;
        bool isNewStep = stepped.Count == 0;
        if (isNewStep) fit.Records!.BeginStep();

        (LossStep first, float mean) = Run(optimizers[0], loss, fraction, selected);
        for (int i = 1; i < optimizers.Count; i++) Run(optimizers[i], null, 0, selected);
        ClearGradients(accumulating);

        if (isNewStep) fit.Records!.EndStep(mean, first, job.Position.BatchSizes ?? default);
        else fit.State!.Log($"loss_{selected.Subject + 1}", mean);
        fit.State!.Clock.Enter(StepPhase.Other);
        lastEnd = Stopwatch.GetTimestamp();
        return mean;
    }

    private (LossStep Step, float Loss) Run(LoopOptimizer optimizer, Tensor? loss, double fraction, LoopProposal selected)
    {
        LoopGeneration fit = job.Generation;
        Strategy strategy = optimizer.Owner.Strategy!;
        optimizer.Schedule.WarnIfRestarted(job.Warn);
        if (optimizer.HasNewGroup && fit.IsRestorable)
        {
            job.Warn("a parameter group was added during training, and a resume would lack it: add it before the first loop, frozen");
        }

        // Without a pass on every rank, the reductions must wait for the end of the passes, where their order is fixed.
        LoopModel? synchronized = negotiator.IsUnanimous ? optimizer.Owner : null;
        var step = new LossStep(optimizer.Optimizer, optimizer.UpdatedParameters, loss, fraction)
        {
            Position = fit.State!.Position,
            MaxNorm = selected.Value > 0 ? selected.Value : null,
            MeasuresNorm = TrainingStep.IsNormDue(fit.State.Position, strategy),
            Norm = stepped.Count == 0 && !hasAccumulated && job.Models.Optimizers.Count == 1 ? localNorm : null,
            WrapBackward = backward => RunBackward(backward, synchronized),
            BeforeUpdate = _ =>
            {
                fit.State.Clock.Enter(StepPhase.Optimizer);
                fit.State.Trainer.Membership?.BeforeUpdate();
                fit.WeightsMatchResumePoint = false;
            },
        };
        fit.State.Clock.Enter(StepPhase.Backward);
        strategy.Layout.BeginCustomStep();
        StepOutcome outcome = strategy.Run(step);
        stepped.Add(optimizer);
        return (step, outcome.Loss);
    }

    /// <summary>Runs a backward pass in which only one model's gradients, if any, may be sent.</summary>
    private void RunBackward(Action backward, LoopModel? synchronized)
    {
        job.Models.BatchNorm.BeginBackward(negotiator.IsUnanimous);
        IDisposable?[] pauses = [.. job.Models.All.Select(model => model == synchronized ? null : model.Strategy!.NoSync())];
        try
        {
            backward();
        }
        finally
        {
            foreach (IDisposable? pause in pauses) pause?.Dispose();
            job.Models.BatchNorm.BeginBackward(runsOnAllRanks: true);
        }

        foreach (LoopModel model in job.Models.All)
        {
            foreach (BackwardFailure failure in model.Failures) failure.ThrowIfAny();
        }
    }

    /// <summary>Follows the program's changes to the models, and names the habits that one process would hide. Collective.</summary>
    private void PrepareModels(Tensor? loss)
    {
        if (!negotiator.IsUnanimous && job.Generation.Strategy.Layout.ForwardIsCollective)
        {
            job.Fail(new InvalidOperationException(
                $"{negotiator.FormatRanks(rank => !negotiator.IsParticipant(rank))} skipped step {job.Generation.Steps + 1}, but under ZeRO stage 3 "
                + "every rank must run the backward pass: call Step with weight: 0 instead, or use --zero 2"));
        }

        foreach (LoopModel model in job.Models.All) model.ReattachIfUnfrozen();
        if (job.Position.Current.Depth == 0 && job.Generation.IsRestorable)
        {
            job.Warn("a step outside Epochs, Steps and Batches is neither saved nor recovered: count the steps with loop.Steps(count)");
        }

        if (job.Generation.Group.WorldSize == 1) return;
        if (loss is not null && job.Position.BatchSizes is null)
        {
            job.Warn("a step has no batch from Batches or Batch, so each rank trains on a whole batch, and more ranks save no time: use "
                + "loop.Batches(loader), or loop.Batch(() => ...) around the code that draws the batch");
        }

        if (loss is null && hasAccumulated && accumulatedNorm is { } norm && !norm.Equals(MeasureGradients()))
        {
            job.Warn("the program changes the gradients between Backward and Step, where each rank has only its own: instead of "
                + "clip_grad_norm_, pass maxNorm to Step");
        }

        // With equal shares, the average of such gradients is right unless the program has clipped them.
        bool mayBeWrong = negotiator.SumWeights() == 0 || negotiator.SumWeights() != negotiator.Selected.Weight * job.Generation.Group.WorldSize;
        if (mayBeWrong && !hasAccumulated && job.Models.Optimizers.Count == 1 && job.Models.HaveGradients)
        {
            job.Warn("the program calls loss.backward() itself, so its gradients are not weighted by the ranks' samples, and "
                + "clip_grad_norm_ sees only one rank's: use loop.Backward(loss), and pass maxNorm to Step");
        }
    }

    private double MeasureGradients()
    {
        using DisposeScope scope = NewDisposeScope();
        IEnumerable<Tensor?> gradients = job.Models.All.SelectMany(static model => model.Parameters, static (_, one) => one.grad);
        return Gradients.SquaredNorm(gradients.Where(static one => one is { is_sparse: false }).Select(static one => (one, 1.0)));
    }

    private void ClearGradients(LoopOptimizer[] except)
    {
        accumulatedNorm = null;
        hasAccumulated = false;
        foreach (LoopModel model in job.Models.All)
        {
            foreach (Parameter parameter in model.Parameters)
            {
                if (except.Length == 0 || !except.Any(optimizer => optimizer.Parameters.Contains(parameter))) parameter.grad = null;
            }
        }
    }
}
