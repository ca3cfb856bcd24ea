using Skein.Training.Optimizers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies;

/// <summary>
/// Changes which parameters a TorchSharp optimizer updates, for example to redirect it from a model's parameters to their shards.
/// </summary>
internal static class OptimizerParameters
{
    /// <summary>
    /// Returns an optimizer's parameters, each once, and removes the disposed ones from it. The optimizer keeps its repeats. Storing lists
    /// saves the walk over the module tree that TorchSharp would make in every step.
    /// </summary>
    public static IReadOnlySet<Parameter> Distinct(optim.Optimizer optimizer)
    {
        var seen = new HashSet<Parameter>(ModelParameters.Identity);
        foreach (ParamGroup group in optimizer.ParamGroups.OfType<ParamGroup>())
        {
            group.Parameters = [.. group.Parameters.Where(static parameter => !parameter.IsInvalid)];
            seen.UnionWith(group.Parameters);
        }

        return seen;
    }

    /// <summary>Returns whether an optimizer has a disposed parameter, such as a layer's weight that was replaced.</summary>
    public static bool HasDisposed(optim.Optimizer optimizer) =>
        optimizer.ParamGroups.OfType<ParamGroup>().Any(static group => group.Parameters.Any(static parameter => parameter.IsInvalid));

    /// <summary>Adds parameters that an optimizer does not have yet to its first group, with fresh state.</summary>
    /// <exception cref="NotSupportedException">The optimizer accepts no new parameters.</exception>
    public static void Add(optim.Optimizer optimizer, Parameter[] added, OptimizedParameters all)
    {
        if (added.Length == 0) return;
        if (optimizer is not OptimizerHelper || optimizer.ParamGroups is not IList<ParamGroup> groups)
        {
            throw new NotSupportedException(
                $"this fit trains more parameters than the last one, but none can be added to a {optimizer.GetType().Name}: "
                + "make a new Trainer");
        }

        if (optimizer is Muon muon) muon.MarkMatrices(Muon.Classify(all)[true].Intersect<Parameter>(added, ModelParameters.Identity));
        CreateState(optimizer, groups, groups[0], added);
        groups[0].Parameters = [.. groups[0].Parameters, .. added];
    }

    /// <summary>
    /// Prepares to redirect an optimizer from a model's parameters to this rank's shards, by recording each group's parameter names before
    /// the model is sharded. Each group later gets the shards of those parameters, and keeps its options.
    /// </summary>
    /// <param name="optimizer">An optimizer over the model's parameters that has not stepped yet.</param>
    /// <param name="model">The model, before the strategy shards it.</param>
    /// <returns>
    /// The function to call with the shards, which returns the same optimizer. It throws a <see cref="NotSupportedException"/> if the
    /// optimizer accepts no new parameters, or has state from earlier steps that would be lost.
    /// </returns>
    public static Func<OptimizedParameters, optim.Optimizer> Move(optim.Optimizer optimizer, nn.Module model)
    {
        Distinct(optimizer);
        IReadOnlyList<TorchSharp.Modules.OptimizerState>? states = (optimizer as OptimizerHelper)?.state_dict().State;
        (string Name, Parameter Parameter)[] named =
            [.. model.named_parameters().DistinctBy(static entry => entry.parameter, ModelParameters.Identity)];
        ILookup<Tensor, string> names =
            named.ToLookup(static entry => entry.Parameter, static entry => entry.Name, ModelParameters.Identity);
        NamedGroup[] groups = [.. optimizer.ParamGroups.OfType<ParamGroup>().Select(group => NameParameters(group, names))];

        var muon = optimizer as Muon;
        string[] matrixNames = [.. named.Where(entry => muon?.IsMatrix(entry.Parameter) == true).Select(static entry => entry.Name)];
        // A flat shard covers several parameters. It can stay in one piece if a single group has all trained parameters, and the optimizer
        // is not Muon, which needs whole matrices.
        bool keepsFlatShards = muon is null && groups.Length == 1
            && named.All(entry => !entry.Parameter.requires_grad || groups[0].Names.Contains(entry.Name));

        return shards =>
        {
            if (states is null || optimizer.ParamGroups is not IList<ParamGroup> groupList || states.Any(HasMadeSteps))
            {
                throw new NotSupportedException(
                    $"the parameters are sharded, and this {optimizer.GetType().Name} cannot be moved to this rank's shards "
                    + $"because it {(states is null ? "accepts no new parameters" : "has made steps already")}: pass the Trainer "
                    + "an optimizer factory, as in new Trainer(model, parameters => optim.AdamW(parameters), loss), or create it over "
                    + "strategy.OptimizedParameters(model)");
            }

            foreach (Tensor unshardedState in states.SelectMany(ValuesOf).OfType<Tensor>()) unshardedState.Dispose();
            ILookup<string, Parameter>? shardsByName =
                keepsFlatShards ? null : shards.ByName().ToLookup(static entry => entry.Name, static entry => entry.Parameter);
            muon?.MarkMatrices(matrixNames.SelectMany(name => shardsByName![name]));
            foreach ((ParamGroup group, string[] groupNames, Parameter[] outsideModel) in groups)
            {
                IEnumerable<Parameter> groupShards = shardsByName is null ? shards : groupNames.SelectMany(name => shardsByName[name]);
                Parameter[] parameters = [.. groupShards, .. outsideModel];
                CreateState(optimizer, groupList, group, parameters);
                group.Parameters = parameters;
            }

            return optimizer;
        };
    }

    /// <summary>Lists the parameters of each group, for <see cref="Reset"/>.</summary>
    public static Parameter[][] ListGroups(optim.Optimizer optimizer) =>
        [.. optimizer.ParamGroups.OfType<ParamGroup>().Select(static group => group.Parameters.ToArray())];

    /// <summary>Undoes <see cref="Move"/>, while the shards exist: gives each group its earlier parameters, with new state.</summary>
    public static void Reset(optim.Optimizer optimizer, IReadOnlyList<Parameter[]> earlier)
    {
        if (optimizer is not OptimizerHelper helper || optimizer.ParamGroups is not IList<ParamGroup> groups) return;
        foreach (Tensor state in helper.state_dict().State.SelectMany(ValuesOf).OfType<Tensor>()) state.Dispose();
        for (int i = 0; i < groups.Count; i++)
        {
            Parameter[] parameters = i < earlier.Count ? earlier[i] : [.. groups[i].Parameters];
            CreateState(optimizer, groups, groups[i], parameters);
            groups[i].Parameters = parameters;
        }
    }

    /// <summary>Moves an optimizer's state to a device. TorchSharp's <c>to</c> leaves the replaced tensors to their finalizers.</summary>
    public static void MoveState(optim.Optimizer optimizer, Device device)
    {
        if (optimizer is not OptimizerHelper helper) return;
        Tensor[] before = ListState();
        if (Array.TrueForAll(before, tensor => tensor.device_type == device.type && tensor.device_index == device.index)) return;
        using TorchSharp.DisposeScope scope = NewDisposeScope();
        helper.to(device);
        Tensor[] after = ListState();
        scope.Detach(after);
        foreach (Tensor replaced in before.Except<Tensor>(after, ReferenceEqualityComparer.Instance)) replaced.Dispose();

        Tensor[] ListState() => [.. helper.state_dict().State.SelectMany(ValuesOf).OfType<Tensor>()];
    }

    private static NamedGroup NameParameters(ParamGroup group, ILookup<Tensor, string> names) => new(
        group,
        Names: [.. group.Parameters.SelectMany(parameter => names[parameter])],
        OutsideModel: [.. group.Parameters.Where(parameter => !names.Contains(parameter))]);

    // SGD and Muon have a momentum buffer after a step. The other optimizers count their steps in a field of type long.
    private static bool HasMadeSteps(TorchSharp.Modules.OptimizerState state) =>
        state is SGD.State { momentum_buffer: not null } or MomentumState { momentum_buffer: not null }
        || ValuesOf(state).Any(static value => value is long and not 0);

    private static IEnumerable<object?> ValuesOf(TorchSharp.Modules.OptimizerState state) =>
        state.GetType().GetFields().Select(field => field.GetValue(state));

    /// <summary>Creates the optimizer's state for parameters that are about to join a group.</summary>
    private static void CreateState(optim.Optimizer optimizer, IList<ParamGroup> groups, ParamGroup group, Parameter[] added)
    {
        // TorchSharp creates state only for a new group, so a temporary one is added and removed. That resets the initial learning rate in
        // the options that both groups share.
        double initial = group.InitialLearningRate;
        var temporary = (ParamGroup)Activator.CreateInstance(group.GetType())!;
        temporary.Parameters = added;
        temporary.Options = group.Options;
        optimizer.add_param_group(temporary);
        groups.Remove(temporary);
        group.InitialLearningRate = initial;
    }

    /// <summary>A parameter group, with the names of its model parameters, and its other parameters, such as those of a loss.</summary>
    private sealed record NamedGroup(ParamGroup Group, string[] Names, Parameter[] OutsideModel);
}
