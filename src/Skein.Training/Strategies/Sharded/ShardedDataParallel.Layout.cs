using Skein.Training.Backends;
using Skein.Training.Optimizers;
using Skein.Training.Strategies;
using Skein.Training.Strategies.Sharded;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// Implements <see cref="IModelLayout"/>, through which training loops, checkpoints and gradient clipping access the shards.
/// A "unit" is a group of parameters that are flattened and sharded together, like FSDP's <c>FlatParameter</c>. A "holder" is a tensor with
/// this rank's shard of a unit, or after a split, with one parameter's piece of that shard. <c>passes.Clearing</c>
/// (<see cref="GradientClearing"/>) detects a custom loop's calls of <c>zero_grad</c>, and applies them to the sharded gradients.
/// </content>
public sealed partial class ShardedDataParallel
{
    bool IModelLayout.OptimizesPieces => true;

    bool IModelLayout.ForwardIsCollective => IsStage3;

    IReadOnlyList<Parameter> IModelLayout.GetOptimizedParameters(bool byName)
    {
        if (byName) foreach (ShardedUnit unit in units) unit.Shard.Split();
        // The caller may create an optimizer over these tensors, so start to watch them for zero_grad.
        passes?.Clearing.Arm();
        return [.. units.SelectMany(static unit => unit.Shard.Holders).Where(static holder => holder.IsTrained)
            .Select(static holder => holder.Parameter)];
    }

    IReadOnlyList<ParameterHolder> IModelLayout.Holders(nn.Module model)
    {
        // The program may have written to the full parameters in place, for example to clamp them.
        foreach (ShardedUnit unit in units) unit.CopyParametersToShardIfWritten();
        return [.. units.SelectMany(static unit => unit.Shard.Holders)];
    }

    // Unshards one unit at a time, so that the full model never has to fit in memory.
    IEnumerable<(string Name, Tensor Value)> IModelLayout.Parameters(nn.Module model)
    {
        ShardedUnit? unsharded = null;
        try
        {
            foreach ((string name, ShardedUnit unit, Parameter parameter) in parameterUnits)
            {
                if (unit != unsharded) unsharded?.Reshard();
                unsharded = unit;
                using (no_grad()) unit.Unshard();
                ConfirmCollectives();
                yield return (name, parameter);
            }
        }
        finally
        {
            unsharded?.Reshard();
        }
    }

    double IModelLayout.SquaredGradientNorm(Func<Parameter, double> weight)
    {
        double squares = Gradients.SquaredNorm(WeighGradients(weight));
        return ValueCollectives.AllReduce(Group, squares, ReduceOperation.Sum);
    }

    Tensor IModelLayout.EnqueueSquaredGradientNorm(Func<Parameter, double> weight, Device gpu)
    {
        Tensor sum = Gradients.SquaredNormOnDevice(WeighGradients(weight), gpu);
        TensorBackend.Of(Group, gpu).Run(TensorCall.AllReduce(sum));
        return sum;
    }

    // Chunked cross-entropy uses the output projection's weight in its own backward passes. If that layer may be a unit by itself, its
    // weight is resharded by then, so the plain loss is used instead.
    Objective IModelLayout.LossOf(Objective loss) =>
        loss.OffersLabels && (options.Units is not null || HasAutoBlocks) ? new(loss.Sum!) : loss;

    void IModelLayout.WatchOptimizer(optim.Optimizer optimizer)
    {
        passes!.Clearing.Register(optimizer);
        passes.Clearing.Arm();
    }

    // A reduced gradient leaves a fake one (a "marker") on its parameter, to detect model.zero_grad(). The step must not read those.
    void IModelLayout.BeginCustomStep()
    {
        foreach (ShardedUnit unit in units) passes!.Clearing.RemoveMarkers(unit);
    }

    void IModelLayout.SendGradients()
    {
        passes!.ThrowIfFailed();
        passes.ReduceRemainingUnits();
    }

    void IModelLayout.ReadMissingAsNaN(bool isAllowed)
    {
        foreach (ShardedUnit unit in units) unit.ReadAsNaN(isAllowed);
    }

    void IModelLayout.ExplainNonFinite(Func<bool> isFinite)
    {
        // A parameter that is used outside its unit's forward pass is resharded at that moment, and reads as NaN.
        if (FindOutsideUse(isFinite) is { } usedOutside) throw OutsideUses.ErrorOf(usedOutside);
    }

    private IEnumerable<(Tensor?, double)> WeighGradients(Func<Parameter, double> weight) =>
        units.SelectMany(static unit => unit.Shard.GradientParts()).Select(part => ((Tensor?)part.Gradient, weight(part.Parameter)));
}
