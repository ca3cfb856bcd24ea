using Skein.Collectives;
using Skein.Training.Checkpointing;
using TorchSharp.Modules;
using static TorchSharp.torch;
using OptimizerState = Skein.Training.Optimizers.OptimizerState;

namespace Skein.Training;

/// <summary>
/// Leaves parameters that no rank has used in a step as they were. An optimizer does so by itself where each has its own gradient or none;
/// a shard has one for several, with zeros for those, which momentum and weight decay would still move.
/// </summary>
internal sealed class UnusedParameters(ProcessGroup group, IReadOnlyList<ShardedUnit> units)
{
    private readonly HashSet<string> unusedNames = [];

    /// <summary>Finds out which those are, once a step's gradients are reduced, and agrees on its outcome. Collective.</summary>
    public StepOutcome AllReduceOutcomeAndUsage(StepOutcome local)
    {
        unusedNames.Clear();
        bool[] used = [.. units.SelectMany(static unit => unit.Gradients.Used.Select(isUsed => isUsed || !unit.IsTrained))];
        Span<float> scalars = [local.Loss, local.Weight, local.Stop ? 1 : 0, used.Contains(false) ? 1 : 0];
        group.AllReduce(scalars, ReduceOperation.Average);

        // Only where every rank has left out some can there be one that all have.
        if (scalars[3] * group.WorldSize > group.WorldSize - 0.5)
        {
            bool[] anywhere = Agreement.Any(group, used);
            unusedNames.UnionWith(units.SelectMany(static unit => unit.Parameters).Zip(anywhere)
                .Where(static entry => !entry.Second).Select(static entry => entry.First.Name));
        }

        return new StepOutcome(scalars[0], scalars[2] > 0, scalars[1]);
    }

    /// <summary>Lets a custom loop's step update the unused parameters whose gradients its optimizer has only zeroed.</summary>
    public void IncludeZeroed(OptimizerProbe optimizer)
    {
        string[] zeroed = optimizer.RemoveZeroed(unusedNames);
        if (zeroed.Length == 0) return;
        foreach (ShardedUnit unit in units.Where(static unit => !unit.Shard.HasGradient))
        {
            if (!unit.Parameters.Any(entry => zeroed.Contains(entry.Name))) continue;
            using Tensor zeros = zeros_like(unit.Shard.Flat, requires_grad: false);
            unit.Shard.AddGradient(zeros, 0);
        }
    }

    /// <summary>
    /// Lets the optimizer make its step, and undoes it for those. The number of steps that it counts is that of the whole unit.
    /// </summary>
    public void StepAndRestore(optim.Optimizer optimizer, Action step)
    {
        if (unusedNames.Count == 0)
        {
            step();
            return;
        }

        using var noGradient = no_grad();
        var before = new Dictionary<string, Tensor>();
        foreach (StateTensor part in ListUnusedState(optimizer))
        {
            using (part.Value) before.Add(part.Name, part.Value.clone().DetachFromDisposeScope());
        }

        step();
        foreach (StateTensor part in ListUnusedState(optimizer))
        {
            using (part.Value)
            {
                // What the optimizer began to remember in this step, was nothing.
                if (before.Remove(part.Name, out Tensor? value)) part.Value.copy_(value);
                else part.Value.zero_();
                value?.Dispose();
            }
        }
    }

    /// <summary>This rank's pieces of them, and what the optimizer remembers of each element.</summary>
    private IEnumerable<StateTensor> ListUnusedState(optim.Optimizer optimizer)
    {
        ParameterHolder[] holders =
            [.. units.SelectMany(static unit => unit.Shard.Holders)
                .Where(holder => holder.Pieces.Any(piece => unusedNames.Contains(piece.Name)))];
        return holders.SelectMany(static holder => holder.Parts("model", holder.Parameter))
            .Concat(optimizer is OptimizerHelper ? OptimizerState.Of(optimizer, holders) : [])
            .Where(part => part.FollowsParameter && unusedNames.Contains(part.Parameter));
    }
}
