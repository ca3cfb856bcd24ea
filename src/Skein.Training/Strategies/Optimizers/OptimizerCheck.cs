using System.Reflection;
using System.Runtime.CompilerServices;
using Skein.Training.Optimizers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Optimizers;

/// <summary>The tensors that a strategy gives to the optimizer's step.</summary>
internal enum OptimizerInput
{
    /// <summary>Whole parameters, as in one process.</summary>
    Parameters,

    /// <summary>Some rows or columns of each weight.</summary>
    Slices,

    /// <summary>Vectors that hold parts of one or more parameters.</summary>
    FlatShards,
}

/// <summary>
/// Refuses an optimizer that would update the model differently under a strategy than in one process, such as one that takes a weight's
/// norm but gets only a shard of it. It inspects the optimizer's compiled code, and does not communicate: all ranks run the same code, and
/// so reach the same verdict.
/// </summary>
internal sealed class OptimizerCheck(Strategy strategy)
{
    private const string Declaration = "if shards do not change its result, mark its class [ShardableOptimizer]";

    private readonly ConditionalWeakTable<optim.Optimizer, object?> accepted = [];

    /// <summary>Whether every optimizer so far was TorchSharp's SGD, whose update is linear in the gradients.</summary>
    public bool HasOnlySgd { get; private set; } = true;

    private OptimizerInput Input => strategy.Traits.OptimizerInput;

    private string ShardingDescription => Input == OptimizerInput.FlatShards
        ? "ZeRO gives the optimizer flat shards of the parameters"
        : "tensor parallelism gives the optimizer slices of the weights";

    /// <summary>Checks an optimizer, unless it has passed before.</summary>
    /// <param name="optimizer">The optimizer, over the tensors that this rank updates.</param>
    /// <param name="model">The attached model.</param>
    /// <param name="isRedirected">Whether it was created over the model's unsharded parameters, and moved to the shards afterwards.</param>
    /// <exception cref="NotSupportedException">The strategy cannot run the optimizer.</exception>
    public void Run(optim.Optimizer optimizer, nn.Module model, bool isRedirected)
    {
        if (accepted.TryGetValue(optimizer, out _)) return;
        if (strategy is IServedModel) CheckUncalledStep(optimizer);
        else if (optimizer is Muon muon) CheckMuon(muon, model);
        else if (Input != OptimizerInput.Parameters) CheckElementwise(optimizer, model, isRedirected);
        accepted.Add(optimizer, null);
        HasOnlySgd &= optimizer.GetType() == typeof(SGD);
    }

    /// <summary>
    /// Warns about an optimizer factory that seems to group flat shards by their dimensions. It only warns, because the factory may be
    /// reading the dimensions of the model's parameters instead.
    /// </summary>
    public void InspectFactory(Delegate factory)
    {
        if (Input != OptimizerInput.FlatShards) return;
        if (new OptimizerCode(ReachableCode.Find(factory)).FindDimensionCount() is not { } dependence) return;
        strategy.LoopCheck.Warn(
            $"{dependence} to create the optimizer, but {ShardingDescription}, which have one dimension: choose parameter groups by "
            + "the Name or Placement.Slice.Shape of parameters.ByName()");
    }

    private static ReachableCode ReadStep(optim.Optimizer optimizer) =>
        ReachableCode.Find(optimizer, new Func<Func<Tensor>, Tensor>(optimizer.step).Method);

    private void CheckMuon(Muon muon, nn.Module model)
    {
        if (strategy.Traits.ObstacleToMuon is { } obstacle)
        {
            throw new NotSupportedException($"Muon cannot be used with {obstacle}: use AdamW, or another strategy");
        }

        // Another rank may have the matrices.
        if (muon.parameters().Any(muon.IsMatrix) || strategy.FindHiddenMatrices(model).Count > 0) return;
        strategy.LoopCheck.Warn("the model has no hidden layer for Muon to orthogonalize, so AdamW trains all its parameters");
    }

    /// <summary>Parameter servers never call the optimizer's step. Refuses a custom step that would change the update.</summary>
    private void CheckUncalledStep(optim.Optimizer optimizer)
    {
        ReachableCode step = ReadStep(optimizer);
        if (step.Bodies.Count == 0 && optimizer is not Muon) return;
        string problem = $"parameter servers apply the updates themselves, so they never call the step of {optimizer.GetType().Name}";
        if (!new OptimizerCode(step).OnlyObserves)
        {
            throw new NotSupportedException($"{problem}: use an optimizer that the servers have, or {nameof(DataParallel)}");
        }

        strategy.LoopCheck.Warn($"{problem}: move its own code into a callback");
    }

    /// <summary>
    /// Refuses a custom optimizer that is not elementwise, since only an elementwise one gives the same result on shards.
    /// </summary>
    private void CheckElementwise(optim.Optimizer optimizer, nn.Module model, bool isRedirected)
    {
        Type type = optimizer.GetType();
        if (!ReachableCode.IsCustom(type) || type.IsDefined(typeof(ShardableOptimizerAttribute))) return;
        ReachableCode step = ReadStep(optimizer);
        var code = new OptimizerCode(step);
        string? dependence = code.OnlyObserves ? null : FindWholeTensorDependence(code);
        if (dependence is null && !isRedirected)
        {
            // The constructor has seen the shards too.
            dependence = FindWholeTensorDependence(new OptimizerCode(ReachableCode.Find(optimizer, type.GetConstructors())));
        }

        if (step.Objects.OfType<Muon>().Any()) dependence ??= "it wraps Muon";
        if (dependence is not null)
        {
            throw new NotSupportedException(
                $"the optimizer {type.Name} needs whole parameters ({dependence}), but {ShardingDescription}: use "
                + $"{nameof(DataParallel)} or an elementwise optimizer; {Declaration}");
        }

        if (!code.ReadsParameterGroups && HoldsReplacedParameters(step, model))
        {
            throw new NotSupportedException(
                $"the optimizer {type.Name} keeps its own list of the model's parameters, but {ShardingDescription}: loop over "
                + "parameters() in its step, pass the Trainer an optimizer factory, or create it over strategy.OptimizedParameters(model)");
        }

        if (code.OnlyObserves || code.FindUnclearUse() is not { } unclear) return;
        strategy.LoopCheck.Warn(
            $"the optimizer {type.Name} may need whole parameters ({unclear}), but {ShardingDescription}: compare it with one process "
            + $"through StrategyCheck; {Declaration}");
    }

    /// <summary>Describes how the code depends on whole tensors or their shapes; null if it does not.</summary>
    private string? FindWholeTensorDependence(OptimizerCode code) =>
        code.FindWholeTensorUse() ?? (Input == OptimizerInput.FlatShards ? code.FindDimensionCount() : null);

    /// <summary>Returns whether the step refers to model parameters that the strategy has replaced with shards.</summary>
    private bool HoldsReplacedParameters(ReachableCode step, nn.Module model)
    {
        IEnumerable<Tensor> updated = strategy.Layout.Holders(model).Select(static holder => holder.Parameter);
        return step.Objects.OfType<Parameter>().Except(updated, ModelParameters.Identity).Any();
    }
}
