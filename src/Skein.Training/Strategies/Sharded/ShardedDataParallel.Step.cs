using Skein.Core.Memory;
using Skein.Training.Strategies;
using Skein.Training.Strategies.Sharded;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// The ZeRO step: run the passes and reduce-scatter the gradients, update this rank's shards, and all-gather the parameters. During the
/// passes, the hooks in <see cref="passes"/> unshard, reshard and reduce-scatter each unit (a layer's parameters, sharded together).
/// <para>
/// A gradient lies partly on the model's parameter and partly, once reduced, on the shard, so an ordinary <c>zero_grad</c> would clear only
/// one part. <c>passes.Clearing</c> clears both: when a step asks it to, and when it detects a custom loop's <c>zero_grad</c>.
/// </para>
/// </content>
public sealed partial class ShardedDataParallel
{
    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        if (IsInGatherScope)
        {
            throw new InvalidOperationException($"dispose the result of {nameof(GatherParameters)}() before running a training step");
        }

        UnpinWholeModel();

        // The program cannot call zero_grad during a step, so the detection of that call is suspended.
        StepOutcome outcome;
        passes!.Clearing.Suspend();
        try
        {
            // Only a trainer's step has a batch, because a custom loop runs its own forward pass.
            outcome = step.Batch is not null ? StepTrainer(step) : StepCustomLoop(step);
        }
        finally
        {
            passes.Clearing.Resume();
        }

        AllGatherParameters();
        return outcome;
    }

    /// <summary>Computes and reduces the gradients of a trainer's batch, updates the shards, and clears the gradients.</summary>
    /// <remarks>
    /// The NaN reads, the merging of blocks and the check for writes matter only if the program uses a parameter outside its module, which
    /// is rare. ShardedDataParallel.OutsideUse.cs explains them.
    /// </remarks>
    private StepOutcome StepTrainer(TrainingStep step)
    {
        passes!.Clearing.ClearAll();
        Layout.ReadMissingAsNaN(true);
        try
        {
            StepOutcome outcome = IsStage3 && HasAutoBlocks ? ReduceGradientsOrMergeBlocks(step) : ReduceGradients(step);
            foreach (ShardedUnit unit in units) unit.CheckNothingWritten();
            outcome = UpdateShards(step, outcome, parameterNames: null);
            passes.Clearing.ClearAll();
            return outcome;
        }
        finally
        {
            Layout.ReadMissingAsNaN(false);
        }
    }

    /// <summary>Runs the passes, completes every unit's reduce-scatter, and returns the loss averaged over the ranks.</summary>
    private StepOutcome ReduceGradients(TrainingStep step)
    {
        passes!.BeginStep();
        // Some steps measure this rank's gradient norm before the reduction, which can reveal a faulty machine.
        passes.LocalNorm = step.LocalNorm;
        passes.LocalNorm?.Begin(step);
        StepOutcome local = RunPasses(step);
        passes.LocalNorm?.End(local);

        // Hooks cannot throw during a backward pass, so their error is thrown now. EndBackward reduces the units that no hook has reduced.
        passes.ThrowIfFailed();
        passes.EndBackward();

        // One all-reduce averages the loss, and tells whether some parameters may be unused on all ranks.
        StepOutcome mean;
        using (TimeCommunication()) mean = unusedParameters!.AllReduceOutcomeAndUsage(local);
        ThrowIfOutsideUseLeftLossFinite(mean);
        return mean;
    }

    /// <summary>
    /// Runs the forward and backward passes of all micro-batches, and returns this rank's loss. The loss is scaled by the world size,
    /// because the reduce-scatter averages over the ranks.
    /// </summary>
    /// <remarks>
    /// An "inner strategy" is wrapped by tensor or pipeline parallelism, which may still add to a gradient after the backward pass.
    /// </remarks>
    private StepOutcome RunPasses(TrainingStep step)
    {
        // Stage 1 keeps full gradients anyway, so it accumulates the micro-batches and reduces once. BeginLastBackward lets that reduction
        // overlap the last backward pass. An inner strategy's gradients are not complete by then.
        if (options.Stage == ZeroStage.OptimizerState)
        {
            return step.Backward(WorldSize, beforeLastBackward: IsInnerStrategy ? null : passes!.BeginLastBackward);
        }

        // An inner strategy accumulates in stages 2 and 3 too, because a pipeline has many micro-batches. It needs no callback: all passes
        // but the last run under no_sync, and the units' hooks reduce whenever no_sync is off.
        if (IsInnerStrategy) return step.Backward(WorldSize, beforeLastBackward: null, step.MaxPasses);

        // Otherwise, stages 2 and 3 reduce-scatter every micro-batch, so all ranks must run the same number of passes.
        return step.Run(WorldSize, BackwardAndReduce, step.MaxPasses);

        void BackwardAndReduce(Tensor loss, bool isLast)
        {
            loss.backward();
            passes!.ThrowIfFailed();
            // ReduceGradients ends the last pass.
            if (!isLast) passes.EndBackward();
        }
    }

    /// <summary>Gives the shards their reduced gradients, and steps the optimizer.</summary>
    /// <param name="step">The running step.</param>
    /// <param name="outcome">The loss averaged over the ranks.</param>
    /// <param name="parameterNames">The parameters that the step's optimizer updates; null for all.</param>
    private StepOutcome UpdateShards(TrainingStep step, StepOutcome outcome, IReadOnlySet<string>? parameterNames)
    {
        foreach (ShardedUnit unit in units) unit.Shard.AssignGradients(parameterNames);
        // The program may have changed the model's weights since the last step, as by clamping them.
        foreach (ShardedUnit unit in units) unit.CopyParametersToShardIfWritten();
        step.Orthogonalizer = orthogonalizer ??= new ShardOrthogonalizer(Group, units, AddCommunicationTime);

        // The optimizer updates whole shards, so the parameters that no rank has used are restored afterwards.
        unusedParameters!.StepAndRestore(step.Optimizer, () => outcome = step.Update(outcome));
        return outcome;
    }

    /// <summary>In stages 1 and 2, copies all ranks' updated shards into the model. Stage 3 does so in the next forward pass.</summary>
    private void AllGatherParameters()
    {
        using CommunicationTimer timer = TimeCommunication();
        using var noGradient = no_grad();
        foreach (ShardedUnit unit in units) unit.AllGatherAfterStep();
        // Freed memory would otherwise stay with the process, beside that of the next unsharded unit and its gradient.
        if (trimsHeap) NativePages.TrimHeap();
    }

    /// <summary>
    /// The step of a custom loop, which may have several optimizers. It updates and clears only the parameters of the step's optimizer.
    /// </summary>
    private StepOutcome StepCustomLoop(TrainingStep step)
    {
        StepOutcome outcome = ReduceGradients(step);

        // The probe knows the optimizer's parameters, and detects its zero_grad. A rank may hold no piece of some of those parameters, so
        // creating a probe is collective. That must follow the reduction, for which other ranks' backward passes may be waiting.
        OptimizerProbe probe = passes!.Clearing.Register(step.Optimizer);
        // TorchSharp's zero_grad leaves zeros in place of a gradient, so a single process would update such a parameter even if unused.
        unusedParameters!.IncludeZeroed(probe);

        outcome = UpdateShards(step, outcome, probe.Names);
        passes.Clearing.EndStep(probe);
        return outcome;
    }

    /// <summary>Multiplies the reduced gradients that a custom loop's step has left in the shards for its other optimizers.</summary>
    internal void ScaleReducedGradients(double factor)
    {
        using var noGradient = no_grad();
        passes!.FinishReductions();
        foreach (ShardedUnit unit in units) unit.Shard.ScaleGradient(factor);
    }

    /// <summary>Called after a custom loop has restored the gradients that it had accumulated under <c>no_sync</c>.</summary>
    internal void AdoptGradients() => passes!.AdoptGradients();

    /// <inheritdoc/>
    protected override IDisposable BeginNoSync()
    {
        // The field may hold new hooks by the time that the scope ends.
        UnitPasses? pausedPasses = passes;
        pausedPasses?.BeginNoSync();
        return new Core.OnDispose(() => pausedPasses?.EndNoSync());
    }
}
