using Skein.Training.Strategies;
using Skein.Training.Strategies.Sharded;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// Handles an <em>outside use</em> under ZeRO stage 3: the program reads a parameter outside its module's call, as a weight penalty in the
/// loss does. The parameter is then resharded, and has no values. Throwing at once would leave the other ranks waiting in a collective, so
/// a trainer's step does this instead:
/// <list type="number">
/// <item>During the step, resharded parameters read as NaN. An outside use thus makes the averaged loss NaN on all ranks.</item>
/// <item>After a NaN loss, the ranks search for the parameter together (<see cref="FindOutsideUse"/>).</item>
/// <item>If the strategy has split the model into blocks itself, it merges them, and repeats the passes with these larger units.</item>
/// <item>If the loss stays NaN, the trainer calls <see cref="IModelLayout.ExplainNonFinite"/>, whose error names the parameter.</item>
/// </list>
/// A write to a resharded parameter would be lost, so the step refuses it with <see cref="ShardedUnit.CheckNothingWritten"/>.
/// </content>
public sealed partial class ShardedDataParallel
{
    /// <summary>
    /// Runs <see cref="ReduceGradients"/> for a model with automatic blocks: submodules that <see cref="UnitFinder"/> has made units. They
    /// were chosen from the model's code alone, but in any step the loss may read their parameters too.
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

        // From now on, each block is unsharded together with the unit around it, which needs new hooks.
        passes!.Dispose();
        foreach (ShardedUnit unit in units) unit.MergeIntoOuterUnit();
        passes = createPasses!();

        // Return to the state at the start of the step, and repeat the passes.
        passes.Clearing.Suspend();
        passes.Clearing.ClearAll();
        buffers.Restore();
        step.Batch!.Restart();
        return ReduceGradients(step);
    }

    /// <summary>Returns the parameters that make the loss NaN by being read while resharded; null if there are none. Collective.</summary>
    /// <param name="isFinite">Runs a forward pass, and returns whether its loss is finite.</param>
    private IReadOnlyList<NamedParameter>? FindOutsideUse(Func<bool> isFinite)
    {
        if (!IsStage3) return null;
        using TorchSharp.DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        // The search runs forward passes in training mode, which must not change the running statistics.
        using var buffers = new SavedBuffers(model!.buffers());
        IReadOnlyList<NamedParameter>? usedOutside = new OutsideUses(Group, units).Find(isFinite);
        buffers.Restore();
        return usedOutside;
    }

    /// <summary>
    /// Throws if the hooks have noticed an outside use, by a gradient that arrived outside its unit's backward pass. A NaN loss is left to
    /// the search, which is more precise and runs on all ranks. A finite loss starts no search, so this is the only report.
    /// </summary>
    private void ThrowIfOutsideUseLeftLossFinite(StepOutcome mean)
    {
        ShardedUnit? usedOutside = passes!.ReadAndResetUsedOutside();
        if (usedOutside is not null && float.IsFinite(mean.Loss)) throw OutsideUses.ErrorOf(usedOutside.Parameters);
    }
}
