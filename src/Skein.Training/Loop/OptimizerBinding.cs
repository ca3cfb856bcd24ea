using Skein.Training.Strategies;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// Points a trainer's optimizer at the tensors that this rank updates: the model's parameters, or their shards. Those tensors may change
/// between fits. The user supplies either an optimizer or a factory that creates one.
/// </summary>
/// <remarks>
/// Before each fit, the trainer calls <see cref="PrepareToShard"/>, attaches the model to its strategy, and calls <see cref="Bind"/>. There
/// are three cases:
/// <list type="bullet">
/// <item>A factory is called once, with the tensors that the strategy trains. Later fits add newly unfrozen parameters to that
/// optimizer.</item>
/// <item>The user's optimizer is used as it is, if the strategy does not shard the parameters.</item>
/// <item>Otherwise the user's optimizer is wrapped in a factory that moves it to the shards, and the first case applies.</item>
/// </list>
/// </remarks>
/// <param name="optimizer">The user's optimizer over the model's parameters; null with a factory.</param>
/// <param name="factory">Creates the optimizer over the tensors to update; null if the user has supplied an optimizer.</param>
internal sealed class OptimizerBinding(optim.Optimizer? optimizer, Func<OptimizedParameters, optim.Optimizer>? factory)
{
    // The tensors that the optimizer may hold: those of this fit and of all earlier fits.
    private readonly HashSet<Parameter> allowedParameters = new(ModelParameters.Identity);

    // Moves the user's optimizer from the parameters to their shards. The next Bind uses it as the factory.
    private Func<OptimizedParameters, optim.Optimizer>? shardingFactory;

    // The parameters in each group of the user's optimizer, before it was moved to shards; null if it was not.
    private Parameter[][]? unshardedGroups;

    // The learning rates of an optimizer that the factory has to create again.
    private double[] earlierRates = [];

    /// <summary>The optimizer; with a factory, null until <see cref="Bind"/>.</summary>
    public optim.Optimizer? Current { get; private set; } = optimizer;

    /// <summary>The parameters that the optimizer updates.</summary>
    public IReadOnlyList<Parameter> Optimized { get; private set; } = [];

    /// <summary>The parameters that receive gradients: the model's trainable ones, and any shards or master weights.</summary>
    public IReadOnlyList<Parameter> WithGradients { get; private set; } = [];

    /// <summary>Records the parameter groups of the user's optimizer, before a strategy replaces the parameters by shards.</summary>
    public void PrepareToShard(Strategy strategy, nn.Module model)
    {
        if (factory is not null || !strategy.ShardsParameters) return;
        optim.Optimizer given = Current!;
        strategy.RepeatedParameters.Bind(given, model);
        unshardedGroups ??= OptimizerParameters.ListGroups(given);
        shardingFactory ??= ReferenceEquals(given, strategy.AttachedOptimizer) ? _ => given : OptimizerParameters.Move(given, model);
    }

    /// <summary>
    /// Frees the optimizer from the tensors of a strategy that is about to be replaced. If that loses its state, a restore must follow.
    /// </summary>
    /// <param name="model">The model.</param>
    /// <param name="shardsAgain">Whether the next strategy shards the parameters.</param>
    public void Unbind(nn.Module model, bool shardsAgain)
    {
        if (Current is null) return;
        if (unshardedGroups is not null || factory is null)
        {
            if (shardsAgain) OptimizerParameters.Reset(Current, unshardedGroups ?? []);
            factory = null;
            shardingFactory = null;
            return;
        }

        bool hasMasterWeights = Optimized.Except(model.parameters(), ModelParameters.Identity).Any();
        if (!shardsAgain && !hasMasterWeights) return;
        earlierRates = [.. Current.ParamGroups.Select(static group => group.LearningRate)];
        Current.Dispose();
        Current = null;
    }

    /// <summary>Creates the optimizer, or adds newly unfrozen parameters to it, and checks that it matches the attached model.</summary>
    public void Bind(Strategy strategy, nn.Module model)
    {
        bool movesToShards = shardingFactory is not null;
        if (movesToShards)
        {
            factory = shardingFactory;
            shardingFactory = null;
            Current = null;
        }

        // 1. Create the optimizer, or add the tensors that are new since the last fit.
        Parameter[] trained = ModelParameters.Trainable(model);
        if (trained.Length == 0 && !ModuleTree.OfType<RemoteEmbedding>(model).Any())
        {
            throw new InvalidOperationException("the model has no parameter that requires a gradient, so there is nothing to train");
        }

        OptimizedParameters? fromStrategy = factory is null ? null : strategy.OptimizedParameters(model);
        bool isNew = Current is null;
        Current ??= factory!(fromStrategy!);
        foreach ((optim.ILearningRateController group, double rate) in Current.ParamGroups.Zip(earlierRates)) group.LearningRate = rate;
        earlierRates = [];
        strategy.RepeatedParameters.Bind(Current, model);
        IReadOnlyList<Parameter> optimized = fromStrategy is null ? trained : [.. fromStrategy];
        if (fromStrategy is not null && !isNew)
        {
            OptimizerParameters.Add(Current, [.. optimized.Where(parameter => !allowedParameters.Contains(parameter))], fromStrategy);
        }

        // 2. Check that it holds only tensors that the strategy trains, and that the strategy can run it.
        if (factory is null && OptimizerParameters.HasDisposed(Current))
        {
            throw new InvalidOperationException(
                "the optimizer holds a disposed parameter, probably because a layer's weight was replaced: create a new optimizer and "
                + "Trainer, or pass the Trainer an optimizer factory");
        }

        Optimized = optimized;
        allowedParameters.UnionWith(factory is null ? model.parameters() : optimized);
        IReadOnlySet<Parameter> updated = OptimizerParameters.Distinct(Current);
        if (updated.FirstOrDefault(parameter => !allowedParameters.Contains(parameter)) is { } foreign)
        {
            throw new InvalidOperationException(
                $"the optimizer holds a parameter of shape [{string.Join(", ", foreign.shape)}] that the strategy does not train: create "
                + "the optimizer from the model's parameters, and move any parameters of the loss into the model");
        }

        strategy.OptimizerCheck.Run(Current, model, movesToShards);
        if (isNew) strategy.OptimizerCheck.InspectFactory(factory!);

        // Otherwise the stale gradient of a parameter frozen since the last fit would be applied in every step.
        foreach (Parameter parameter in updated.Concat(model.parameters())) parameter.grad = null;
        WithGradients = [.. trained.Concat(optimized).Distinct(ModelParameters.Identity).Cast<Parameter>()];
    }
}
