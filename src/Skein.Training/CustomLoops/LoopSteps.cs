using System.Diagnostics;
using Skein.Collectives;
using Skein.Collectives.Chaos;
using Skein.Training.LibTorch;
using Skein.Training.Telemetry;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Implements <see cref="DistributedLoop.Step"/> and <see cref="DistributedLoop.Backward"/>, like <c>accelerator.backward</c> and
/// <c>optimizer.step</c> in Hugging Face Accelerate. A step has these parts:
/// <list type="number">
/// <item>The ranks negotiate: they all-gather that they want to step, and the weights of their losses (by default, their samples).</item>
/// <item>Each rank scales its mean loss by its fraction of the total weight, so that the reduced gradient is the global batch's.</item>
/// <item>The strategy runs the backward pass, reduces and clips the gradients, and steps the optimizer.</item>
/// <item>The gradients are cleared, and the step is recorded.</item>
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
/// A job can resume only between two iterations, and the latest such boundary is its <em>resume point</em>. After a restore, the program
/// <em>fast-forwards</em>: it runs on to the saved iteration, and its calls on the way have no effect.
/// </para>
/// </remarks>
internal sealed class LoopSteps(LoopJob job, LoopNegotiator negotiator, LoopRecovery recovery)
{
    private readonly LoopStepChecks checks = new(job, negotiator);

    // Measures this rank's gradient norm before the reduction, which can reveal a faulty machine.
    private readonly LocalGradientNorm localNorm = new();

    // The optimizers that have stepped in the current training step, and the set of ranks (the elastic generation) in which they did.
    private readonly HashSet<LoopOptimizer> stepped = [];
    private LoopGeneration? steppedGeneration;

    // Whether Backward has accumulated gradients since the last step.
    private bool hasAccumulated;
    private long lastStepEnd = Stopwatch.GetTimestamp();

    /// <summary>Whether every optimizer has stepped in the current iteration, with the current set of ranks.</summary>
    public bool HasSteppedAll => stepped.Count == job.Models.Optimizers.Count && steppedGeneration == job.Generation;

    // The position, clock and metrics of the training run.
    private FitState State => job.Generation.State!;

    public void BeginIteration() => stepped.Clear();

    /// <inheritdoc cref="DistributedLoop.Step"/>
    public float Step(Tensor? loss, double? maxNorm, int optimizer, double? weight)
    {
        try
        {
            if (TryBeginCall(loss, weight))
            {
                InjectFaults();
                double localWeight = loss is null ? 0 : ComputeWeight(weight);
                // The proposal carries the call's arguments to the ranks that shadow it. A maxNorm of 0 stands for no clipping.
                var proposal = new LoopProposal(LoopOperation.Step, Subject: optimizer, Weight: localWeight, Value: maxNorm ?? 0);
                if (negotiator.Negotiate(proposal)) return RunStep(loss, ComputeFraction(localWeight));
            }
        }
        catch (SkeinException error)
        {
            HandleFailure(error);
        }

        // The step has no effect: a restored checkpoint contains it, a recovery will repeat it, or another rank has left the loop.
        ClearGradients(except: []);
        return (float)(loss?.ReadNumber() ?? 0);
    }

    /// <inheritdoc cref="DistributedLoop.Backward"/>
    public void Backward(Tensor loss, double? weight)
    {
        if (!TryBeginCall(loss, weight)) return;
        try
        {
            double localWeight = ComputeWeight(weight);
            if (!negotiator.Negotiate(new LoopProposal(LoopOperation.Backward, Weight: localWeight))) return;
            PrepareModels(loss);
            hasAccumulated = true;

            // The next Step averages the gradients over the ranks, which cancels the world size.
            using Tensor scaled = loss * (job.Group.WorldSize * ComputeFraction(localWeight));
            StepPhase previousPhase = State.Clock.Enter(StepPhase.Backward);
            RunBackward(() => scaled.backward(), modelToSync: null);
            State.Clock.Enter(previousPhase);
            checks.RecordAccumulatedGradients();
        }
        catch (SkeinException error)
        {
            HandleFailure(error);
        }
    }

    /// <summary>Runs the step that the ranks have just negotiated, and returns the mean loss of the global batch. Collective.</summary>
    /// <param name="loss">This rank's mean loss; null if it has none.</param>
    /// <param name="fraction">This rank's fraction of the total weight.</param>
    private float RunStep(Tensor? loss, double fraction)
    {
        using DisposeScope scope = NewDisposeScope();
        // A shadowing rank has no arguments of its own, so all ranks use those of the selected proposal.
        int optimizerIndex = negotiator.Selected.Subject;
        double? maxNorm = negotiator.Selected.Value > 0 ? negotiator.Selected.Value : null;
        PrepareModels(loss);

        float meanLoss = job.Models.Optimizers.Count == 1
            ? RunSingleOptimizerStep(loss, fraction, maxNorm) : RunMultiOptimizerStep(optimizerIndex, loss, fraction, maxNorm);
        State.Clock.Enter(StepPhase.Other);
        lastStepEnd = Stopwatch.GetTimestamp();
        return meanLoss;
    }

    /// <summary>The usual step: steps the loop's only optimizer, clears the gradients, and records the step.</summary>
    private float RunSingleOptimizerStep(Tensor? loss, double fraction, double? maxNorm)
    {
        stepped.Clear();
        steppedGeneration = job.Generation;
        job.Generation.Records!.BeginStep();
        (LossStep step, float meanLoss) = StepOptimizer(job.Models.Optimizers[0], loss, fraction, maxNorm);
        ClearGradients(except: []);
        job.Generation.Records!.EndStep(meanLoss, step, job.Position.BatchSizes ?? default);
        return meanLoss;
    }

    /// <summary>Has the strategy run the backward pass, reduce and clip the gradients, and step one optimizer. Collective.</summary>
    private (LossStep Step, float MeanLoss) StepOptimizer(LoopOptimizer optimizer, Tensor? loss, double fraction, double? maxNorm)
    {
        checks.WarnIfResumeWouldDiffer(optimizer);
        Strategy strategy = optimizer.Owner.Strategy!;
        // Reductions can overlap the backward pass only if every rank runs one. If a rank shadows, they follow the pass in a fixed order.
        LoopModel? modelToSync = negotiator.IsUnanimous ? optimizer.Owner : null;
        var step = new LossStep(optimizer.Optimizer, optimizer.UpdatedParameters, loss, fraction)
        {
            Position = State.Position,
            // The norm to clip the reduced gradient to, and whether that gradient's norm is measured for the log.
            MaxNorm = maxNorm,
            MeasuresNorm = TrainingStep.IsNormDue(State.Position, strategy),
            // The local norm must belong to this loss alone: an earlier Backward or another optimizer would distort it.
            Norm = !hasAccumulated && job.Models.Optimizers.Count == 1 ? localNorm : null,
            WrapBackward = backward => RunBackward(backward, modelToSync),
            BeforeUpdate = _ => OnBeforeUpdate(),
        };
        State.Clock.Enter(StepPhase.Backward);
        strategy.Layout.BeginCustomStep();
        StepOutcome outcome = strategy.Run(step);
        stepped.Add(optimizer);
        return (step, outcome.Loss);
    }

    /// <summary>Runs a backward pass with every model except <paramref name="modelToSync"/> under <c>no_sync</c>.</summary>
    private void RunBackward(Action backward, LoopModel? modelToSync)
    {
        job.Models.BatchNorm.BeginBackward(runsOnAllRanks: negotiator.IsUnanimous);
        IDisposable?[] noSyncScopes = [.. job.Models.All.Select(model => model == modelToSync ? null : model.Strategy!.NoSync())];
        try
        {
            backward();
        }
        finally
        {
            foreach (IDisposable? noSync in noSyncScopes) noSync?.Dispose();
            job.Models.BatchNorm.BeginBackward(runsOnAllRanks: true);
        }

        // Autograd hooks must not throw, so they have only recorded their errors.
        foreach (LoopModel model in job.Models.All)
        {
            foreach (BackwardFailure failure in model.Failures) failure.ThrowIfAny();
        }
    }

    /// <summary>Like <c>zero_grad(set_to_none=True)</c> for all parameters except those of the given optimizers.</summary>
    private void ClearGradients(LoopOptimizer[] except)
    {
        hasAccumulated = false;
        checks.ForgetAccumulatedGradients();
        foreach (LoopModel model in job.Models.All)
        {
            foreach (Parameter parameter in model.Parameters)
            {
                if (except.Length == 0 || !except.Any(optimizer => optimizer.Parameters.Contains(parameter))) parameter.grad = null;
            }
        }
    }

    /// <summary>Takes part, without a loss, in a <c>Backward</c> or <c>Step</c> that only other ranks have called. Collective.</summary>
    public void ShadowOperation(LoopProposal selected)
    {
        if (selected.Operation is not (LoopOperation.Backward or LoopOperation.Step)) return;
        // The operation changes this rank's state, and makes the current loop a training loop, as the rank's own call would have.
        job.Generation.IsAtResumePoint = false;
        job.Position.RecordTraining();
        if (selected.Operation == LoopOperation.Step) RunStep(loss: null, fraction: 0);
        else PrepareModels(loss: null);
        hasAccumulated = selected.Operation == LoopOperation.Backward;
    }

    /// <summary>
    /// Steps one or all optimizers of a loop that has several. For example, a GAN's iteration calls <c>Step</c> for the discriminator's
    /// optimizer and then for the generator's. Both calls count as one training step, which ends when an optimizer steps again.
    /// </summary>
    private float RunMultiOptimizerStep(int optimizerIndex, Tensor? loss, double fraction, double? maxNorm)
    {
        IReadOnlyList<LoopOptimizer> all = job.Models.Optimizers;
        IReadOnlyList<LoopOptimizer> optimizers = optimizerIndex == LoopModels.AllOptimizers ? all : [all[optimizerIndex]];

        // 1. Find the other optimizers that the program is accumulating gradients for. The rest must not retain what this loss gives them,
        // as the generator's loss does to the discriminator.
        LoopOptimizer[] accumulating = optimizers.Count == all.Count ? [] : [.. all.Except(optimizers).Where(HasGradients)];

        // 2. Begin a new training step, unless this call continues one. A step does not continue after the set of ranks has changed.
        if (steppedGeneration != job.Generation || stepped.Overlaps(optimizers)) stepped.Clear();
        steppedGeneration = job.Generation;
        bool isNewStep = stepped.Count == 0;
        if (isNewStep) job.Generation.Records!.BeginStep();

        // 3. Step. The first optimizer's step runs the backward pass, which also computes the gradients of the other optimizers.
        (LossStep firstStep, float meanLoss) = StepOptimizer(optimizers[0], loss, fraction, maxNorm);
        for (int i = 1; i < optimizers.Count; i++) StepOptimizer(optimizers[i], loss: null, fraction: 0, maxNorm);
        ClearGradients(except: accumulating);

        // 4. Record the first call's loss as the training step's loss, and a later call's as a metric.
        if (isNewStep) job.Generation.Records!.EndStep(meanLoss, firstStep, job.Position.BatchSizes ?? default);
        else State.Log($"loss_{optimizerIndex + 1}", meanLoss);
        return meanLoss;

        static bool HasGradients(LoopOptimizer optimizer) => optimizer.Parameters.Any(LoopModel.HasGradient);
    }

    /// <summary>Returns the weight of this rank's loss: by default its number of samples, and 0 if its only sample is a dummy.</summary>
    private double ComputeWeight(double? given) => job.Position.BatchSizes switch
    {
        { Local: 0 } => 0,
        { Local: int samples } => given ?? samples,
        null => given ?? 1,
    };

    private double ComputeFraction(double localWeight) => localWeight > 0 ? localWeight / negotiator.SumWeights() : 0;

    /// <summary>Validates a call, and attaches the models if necessary. Returns false if the call must have no effect.</summary>
    private bool TryBeginCall(Tensor? loss, double? weight)
    {
        LoopStepChecks.CheckArguments(loss, weight);
        recovery.EnsureAttached();
        if (job.Position.IsFastForwarding) return false;
        // This tells training loops, which a resumed program must not repeat, from evaluation loops.
        job.Position.RecordTraining();
        checks.WarnIfCheckpointsAreDelayed();
        return negotiator.CanNegotiate;
    }

    /// <summary>Registers newly unfrozen parameters with the strategies, and checks the call for common mistakes. Collective.</summary>
    private void PrepareModels(Tensor? loss)
    {
        checks.FailIfShardedRankSkips();
        foreach (LoopModel model in job.Models.All) model.ReattachIfUnfrozen();
        checks.WarnOfMistakes(loss, hasAccumulated);
    }

    // From here on the weights change, so after a failure they can no longer serve as the weights of the resume point.
    private void OnBeforeUpdate()
    {
        State.Clock.Enter(StepPhase.Optimizer);
        State.Trainer.Membership?.BeforeUpdate();
        job.Generation.WeightsMatchResumePoint = false;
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
        if (faults.Slowdown > 1) Task.Delay(Stopwatch.GetElapsedTime(lastStepEnd) * (faults.Slowdown - 1)).Block();
    }
}
