using System.Diagnostics;
using Skein.Collectives.Memory;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>The training step, of a trainer and of a custom loop.</content>
public sealed partial class ShardedDataParallel
{
    /// <inheritdoc/>
    protected override IDisposable BeginNoSync()
    {
        UnitPasses? pausedPasses = passes;
        pausedPasses?.BeginNoSync();
        return new Core.OnDispose(() => pausedPasses?.EndNoSync());
    }

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        if (units.Any(static unit => unit.IsPinned))
        {
            throw new InvalidOperationException($"dispose the result of {nameof(GatherParameters)}() before running a training step");
        }

        StepOutcome outcome;
        passes!.Clearing.Suspend();
        try
        {
            outcome = step.Batch is null ? StepCustomLoop(step) : StepTrainer(step);
        }
        finally
        {
            passes.Clearing.Resume();
        }

        long start = Stopwatch.GetTimestamp();
        using var noGradient = no_grad();
        foreach (ShardedUnit unit in units) unit.AllGatherAfterStep();
        // Freed memory would otherwise stay with the process, beside that of the next gathered unit and its gradient.
        if (trimsHeap) NativePages.TrimHeap();
        CommunicationTime += Stopwatch.GetElapsedTime(start);
        return outcome;
    }

    void IModelLayout.WatchOptimizer(optim.Optimizer optimizer)
    {
        passes!.Clearing.Register(optimizer);
        passes.Clearing.Arm();
    }

    void IModelLayout.BeginCustomStep()
    {
        foreach (ShardedUnit unit in units) passes!.Clearing.RemoveMarkers(unit);
    }

    void IModelLayout.SendGradients()
    {
        passes!.ThrowIfFailed();
        passes.Reduce();
    }

    void IModelLayout.ReadMissingAsNaN(bool isAllowed)
    {
        foreach (ShardedUnit unit in units) unit.ReadAsNaN(isAllowed);
    }

    void IModelLayout.ExplainNonFinite(Func<bool> isFinite)
    {
        if (FindOutsideUse(isFinite) is { } usedOutside) throw OutsideUses.ErrorOf(usedOutside);
    }

    private StepOutcome StepCustomLoop(TrainingStep step)
    {
        StepOutcome outcome = ReduceGradients(step);
        // Only now, because other ranks may have needed this one to finish their backward passes.
        OptimizerProbe optimizer = passes!.Clearing.Register(step.Optimizer);
        unused!.IncludeZeroed(optimizer);
        foreach (ShardedUnit unit in units) unit.Shard.AssignGradients(optimizer.Names);
        outcome = Update(step, outcome);
        passes.Clearing.EndStep(optimizer);
        return outcome;
    }

    private StepOutcome StepTrainer(TrainingStep step)
    {
        passes!.Clearing.ClearAll();
        Layout.ReadMissingAsNaN(true);
        try
        {
            StepOutcome outcome = IsStage3 && HasBlocks ? ReduceGradientsOrMergeBlocks(step) : ReduceGradients(step);
            foreach (ShardedUnit unit in units) unit.CheckNothingWritten();
            foreach (ShardedUnit unit in units) unit.Shard.AssignGradients(null);
            outcome = Update(step, outcome);
            passes.Clearing.ClearAll();
            return outcome;
        }
        finally
        {
            Layout.ReadMissingAsNaN(false);
        }
    }

    // The blocks were chosen from the model's code alone. If the loss reads their parameters too, they are gathered with their outer unit.
    // A penalty may begin in any step.
    private StepOutcome ReduceGradientsOrMergeBlocks(TrainingStep step)
    {
        using var buffers = new SavedBuffers(model!.buffers());
        StepOutcome outcome = ReduceGradients(step);
        if (float.IsFinite(outcome.Loss) || FindOutsideUse(() => step.Batch!.HasFiniteLoss(this)) is not [var used, ..]) return outcome;
        LoopCheck.Warn(
            $"parameter '{used.Name}' is used outside a call of its module, so ZeRO stage 3 cannot gather the model block by block: "
            + "to save memory, use parameters only inside their modules, or choose the units with ShardedOptions.Units");
        passes!.Dispose();
        foreach (ShardedUnit unit in units) unit.MergeIntoOuterUnit();
        passes = createPasses!();
        passes.Clearing.Suspend();
        passes.Clearing.ClearAll();
        buffers.Restore();
        step.Batch!.Restart();
        return ReduceGradients(step);
    }

    private StepOutcome ReduceGradients(TrainingStep step)
    {
        passes!.BeginStep();
        passes.LocalNorm = step.LocalNorm;
        passes.LocalNorm?.Begin(step);
        StepOutcome local = Backward(step);
        passes.LocalNorm?.End(local);
        passes.ThrowIfFailed();
        passes.EndBackward();
        long start = Stopwatch.GetTimestamp();
        StepOutcome mean = unused!.AllReduceOutcomeAndUsage(local);
        ShardedUnit? outside = passes.ReadAndResetUsedOutside();
        // Where it has made the loss no number, ExplainNonFinite tells more, and to all who divide the model.
        if (outside is not null && float.IsFinite(mean.Loss)) throw OutsideUses.ErrorOf(outside.Parameters);
        CommunicationTime += Stopwatch.GetElapsedTime(start);
        return mean;
    }

    private StepOutcome Backward(TrainingStep step)
    {
        // Stage 1 keeps whole gradients in any case, so that it sends them once.
        if (options.Stage == ZeroStage.OptimizerState)
        {
            // The other axes of a mesh complete the gradients only after the pass.
            return step.Backward(WorldSize, CompleteGradients is null ? passes!.BeginLastBackward : null);
        }

        // So do the many micro-batches of a pipeline; but the last pass sends them, on all ranks in the same order.
        if (CompleteGradients is not null) return step.Backward(WorldSize, null, step.MaxPasses);
        return step.Run(
            WorldSize,
            (scaled, last) =>
            {
                scaled.backward();
                passes!.ThrowIfFailed();
                if (!last) passes.EndBackward();
            },
            step.MaxPasses);
    }

    private StepOutcome Update(TrainingStep step, StepOutcome outcome)
    {
        foreach (ShardedUnit unit in units) unit.CopyParametersToShardIfWritten();
        step.Orthogonalizer = orthogonalizer ??= new(Group, units, waited => CommunicationTime += waited);
        unused!.StepAndRestore(step.Optimizer, () => outcome = step.Update(outcome));
        return outcome;
    }

    private IReadOnlyList<NamedParameter>? FindOutsideUse(Func<bool> isFinite)
    {
        if (!IsStage3) return null;
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        // A pass in training mode counts into running statistics.
        using var buffers = new SavedBuffers(model!.buffers());
        IReadOnlyList<NamedParameter>? usedOutside = new OutsideUses(Group, units).Find(isFinite);
        buffers.Restore();
        return usedOutside;
    }
}
