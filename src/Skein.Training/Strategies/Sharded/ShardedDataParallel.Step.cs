using Skein.Collectives.Memory;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// The ZeRO step: run the passes and reduce-scatter the gradients, update this rank's shards, and all-gather the parameters. During the
/// passes, the hooks of <see cref="UnitPasses"/> unshard, reshard and reduce-scatter each unit.
/// </content>
public sealed partial class ShardedDataParallel
{
    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        if (units.Any(static unit => unit.IsPinned))
        {
            throw new InvalidOperationException($"dispose the result of {nameof(GatherParameters)}() before running a training step");
        }

        // The program cannot call zero_grad during a step, so nothing needs to watch for it.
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

        AllGatherParameters();
        return outcome;
    }

    /// <inheritdoc/>
    protected override IDisposable BeginNoSync()
    {
        // The field may hold new hooks by the time that the scope ends.
        UnitPasses? pausedPasses = passes;
        pausedPasses?.BeginNoSync();
        return new Core.OnDispose(() => pausedPasses?.EndNoSync());
    }

    /// <summary>Runs a trainer's forward and backward passes, and updates the shards.</summary>
    private StepOutcome StepTrainer(TrainingStep step)
    {
        passes!.Clearing.ClearAll();
        // Using a resharded parameter then gives all ranks a NaN loss, whereas an exception would leave the others in a collective.
        Layout.ReadMissingAsNaN(true);
        try
        {
            StepOutcome outcome = IsStage3 && HasAutoBlocks ? ReduceGradientsOrMergeBlocks(step) : ReduceGradients(step);
            foreach (ShardedUnit unit in units) unit.CheckNothingWritten();
            foreach (ShardedUnit unit in units) unit.Shard.AssignGradients(names: null);
            outcome = UpdateShards(step, outcome);
            passes.Clearing.ClearAll();
            return outcome;
        }
        finally
        {
            Layout.ReadMissingAsNaN(false);
        }
    }

    /// <summary>Updates the shards of a custom loop's optimizer. The program has already run its passes.</summary>
    private StepOutcome StepCustomLoop(TrainingStep step)
    {
        StepOutcome outcome = ReduceGradients(step);
        // Registering is collective, so it follows the reduction: other ranks may need this one to finish their backward passes.
        OptimizerProbe optimizer = passes!.Clearing.Register(step.Optimizer);
        unusedParameters!.IncludeZeroed(optimizer);
        foreach (ShardedUnit unit in units) unit.Shard.AssignGradients(optimizer.Names);
        outcome = UpdateShards(step, outcome);
        passes.Clearing.EndStep(optimizer);
        return outcome;
    }

    /// <summary>Runs the passes, completes every unit's reduce-scatter, and returns the loss averaged over the ranks.</summary>
    private StepOutcome ReduceGradients(TrainingStep step)
    {
        passes!.BeginStep();
        passes.LocalNorm = step.LocalNorm;
        passes.LocalNorm?.Begin(step);
        StepOutcome local = RunPasses(step);
        passes.LocalNorm?.End(local);
        passes.ThrowIfFailed();
        passes.EndBackward();

        StepOutcome mean;
        using (TimeCommunication()) mean = unusedParameters!.AllReduceOutcomeAndUsage(local);

        // A unit was used while it was resharded. If that made the loss NaN, ExplainNonFinite names the parameter instead, on all ranks.
        ShardedUnit? usedOutside = passes.ReadAndResetUsedOutside();
        if (usedOutside is not null && float.IsFinite(mean.Loss)) throw OutsideUses.ErrorOf(usedOutside.Parameters);
        return mean;
    }

    // The loss is scaled by the world size, because the reduce-scatter averages over the ranks.
    private StepOutcome RunPasses(TrainingStep step)
    {
        // Stage 1 keeps full gradients anyway, so it accumulates the micro-batches and reduces once.
        if (options.Stage == ZeroStage.OptimizerState)
        {
            // In a mesh, the other axes complete the gradients only after the pass, so no unit can be reduced during it.
            return step.Backward(WorldSize, IsInnerStrategy ? null : passes!.BeginLastBackward);
        }

        // A mesh accumulates too, as a pipeline has many micro-batches. The last pass reduces the units, in the same order on all ranks.
        if (IsInnerStrategy) return step.Backward(WorldSize, beforeLastBackward: null, step.MaxPasses);

        // Otherwise every micro-batch is reduce-scattered, so all ranks must run the same number of passes.
        return step.Run(WorldSize, BackwardAndReduce, step.MaxPasses);

        void BackwardAndReduce(Tensor loss, bool isLast)
        {
            loss.backward();
            passes!.ThrowIfFailed();
            if (!isLast) passes.EndBackward();
        }
    }

    private StepOutcome UpdateShards(TrainingStep step, StepOutcome outcome)
    {
        foreach (ShardedUnit unit in units) unit.CopyParametersToShardIfWritten();
        step.Orthogonalizer = orthogonalizer ??= new ShardOrthogonalizer(Group, units, AddCommunicationTime);
        unusedParameters!.StepAndRestore(step.Optimizer, () => outcome = step.Update(outcome));
        return outcome;
    }

    private void AllGatherParameters()
    {
        using CommunicationTimer timer = TimeCommunication();
        using var noGradient = no_grad();
        foreach (ShardedUnit unit in units) unit.AllGatherAfterStep();
        // Freed memory would otherwise stay with the process, beside that of the next unsharded unit and its gradient.
        if (trimsHeap) NativePages.TrimHeap();
    }

    /// <summary>
    /// Runs <see cref="ReduceGradients"/> for a model that <see cref="UnitFinder"/> has split into blocks. The blocks were chosen from the
    /// model's code alone, but in any step the loss may read their parameters too, as a weight penalty does. The blocks are then merged,
    /// and the passes repeated.
    /// </summary>
    private StepOutcome ReduceGradientsOrMergeBlocks(TrainingStep step)
    {
        using var buffers = new SavedBuffers(model!.buffers());
        StepOutcome outcome = ReduceGradients(step);
        if (float.IsFinite(outcome.Loss)) return outcome;

        IReadOnlyList<NamedParameter>? usedOutside = FindOutsideUse(() => step.Batch!.HasFiniteLoss(this));
        if (usedOutside is null or []) return outcome;
        LoopCheck.Warn(
            $"parameter '{usedOutside[0].Name}' is used outside a call of its module, so ZeRO stage 3 cannot gather the model block by "
            + "block: to save memory, use parameters only inside their modules, or choose the units with ShardedOptions.Units");

        MergeBlocks();
        buffers.Restore();
        step.Batch!.Restart();
        return ReduceGradients(step);
    }

    private void MergeBlocks()
    {
        passes!.Dispose();
        foreach (ShardedUnit unit in units) unit.MergeIntoOuterUnit();
        passes = createPasses!();
        passes.Clearing.Suspend();
        passes.Clearing.ClearAll();
    }

    /// <summary>Returns the parameters that make the loss NaN by being read while resharded; null if there are none. Collective.</summary>
    private IReadOnlyList<NamedParameter>? FindOutsideUse(Func<bool> isFinite)
    {
        if (!IsStage3) return null;
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        // The search runs forward passes in training mode, which must not change the running statistics.
        using var buffers = new SavedBuffers(model!.buffers());
        IReadOnlyList<NamedParameter>? usedOutside = new OutsideUses(Group, units).Find(isFinite);
        buffers.Restore();
        return usedOutside;
    }
}
