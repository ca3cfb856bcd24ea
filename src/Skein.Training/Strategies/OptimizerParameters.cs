using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>Changes which parameters an optimizer updates.</summary>
internal static class OptimizerParameters
{
    /// <summary>
    /// Leaves each parameter in an optimizer once, so that a step updates it once: TorchSharp lists one that layers share as often as they
    /// do. Lists also save the walk over the module tree that TorchSharp would make in every step. What was disposed is left out.
    /// </summary>
    /// <returns>All of them.</returns>
    public static IReadOnlySet<Parameter> Distinct(optim.Optimizer optimizer)
    {
        var seen = new HashSet<Parameter>(ModelParameters.Identity);
        foreach (ParamGroup group in optimizer.ParamGroups.OfType<ParamGroup>())
        {
            group.Parameters = [.. group.Parameters.Where(parameter => !parameter.IsInvalid && seen.Add(parameter))];
        }

        return seen;
    }

    /// <summary>Tells whether it has a parameter that is no more, as the weight of a layer that has got another one.</summary>
    public static bool HasDisposed(optim.Optimizer optimizer) =>
        optimizer.ParamGroups.OfType<ParamGroup>().Any(static group => group.Parameters.Any(static parameter => parameter.IsInvalid));

    /// <summary>Adds parameters that an optimizer does not have yet to its first group, with fresh state.</summary>
    /// <exception cref="NotSupportedException">It takes no more.</exception>
    public static void Add(optim.Optimizer optimizer, Parameter[] added, OptimizedParameters all)
    {
        if (added.Length == 0) return;
        if (optimizer is not OptimizerHelper || optimizer.ParamGroups is not IList<ParamGroup> groups)
        {
            throw new NotSupportedException(
                $"this fit trains more parameters than the last one, but none can be added to a {optimizer.GetType().Name}: "
                + "make a new Trainer");
        }

        (optimizer as Muon)?.MarkMatrices(Muon.Classify(all)[true].Intersect<Parameter>(added, ModelParameters.Identity));
        CreateState(optimizer, groups, groups[0], added);
        groups[0].Parameters = [.. groups[0].Parameters, .. added];
    }

    /// <summary>
    /// Lets an optimizer that was made over a model's own parameters update what a strategy has in their place. Each group keeps its
    /// options, and has what belongs to its parameters.
    /// </summary>
    /// <param name="optimizer">A new one.</param>
    /// <param name="model">Before the strategy divides it.</param>
    /// <returns>
    /// What to call with the strategy's parameters; returns the same optimizer, or throws a <see cref="NotSupportedException"/> where it
    /// takes no others, or has made steps, which it would forget.
    /// </returns>
    public static Func<OptimizedParameters, optim.Optimizer> Move(optim.Optimizer optimizer, nn.Module model)
    {
        Distinct(optimizer);
        IReadOnlyList<TorchSharp.Modules.OptimizerState>? states = (optimizer as OptimizerHelper)?.state_dict().State;
        (string Name, Parameter Parameter)[] own =
            [.. model.named_parameters().DistinctBy(static entry => entry.parameter, ModelParameters.Identity)];
        ILookup<Tensor, string> names =
            own.ToLookup(static entry => entry.Parameter, static entry => entry.Name, ModelParameters.Identity);
        (ParamGroup Group, string[] Names, Parameter[] Foreign)[] groups =
        [
            .. optimizer.ParamGroups.OfType<ParamGroup>().Select(group => (
                group,
                group.Parameters.SelectMany(parameter => names[parameter]).ToArray(),
                group.Parameters.Where(parameter => !names.Contains(parameter)).ToArray())),
        ];
        var muon = optimizer as Muon;
        string[] matrices = [.. own.Where(entry => muon?.IsMatrix(entry.Parameter) == true).Select(static entry => entry.Name)];
        bool isWhole = muon is null && groups.Length == 1
            && own.All(entry => !entry.Parameter.requires_grad || groups[0].Names.Contains(entry.Name));

        return parameters =>
        {
            if (states is null || optimizer.ParamGroups is not IList<ParamGroup> list || states.Any(HasMadeSteps))
            {
                throw new NotSupportedException(
                    $"the parameters are sharded, and this {optimizer.GetType().Name} cannot be moved to this rank's shards "
                    + $"because it {(states is null ? "accepts no new parameters" : "has made steps already")}: pass the Trainer "
                    + "an optimizer factory, as in new Trainer(model, parameters => optim.AdamW(parameters), loss), or create it over "
                    + "strategy.OptimizedParameters(model)");
            }

            foreach (Tensor whole in states.SelectMany(ValuesOf).OfType<Tensor>()) whole.Dispose();
            ILookup<string, Parameter>? parts = isWhole ? null
                : parameters.ByName().ToLookup(static entry => entry.Name, static entry => entry.Parameter);
            muon?.MarkMatrices(matrices.SelectMany(name => parts![name]));
            foreach ((ParamGroup group, string[] had, Parameter[] foreign) in groups)
            {
                Parameter[] now = [.. parts is null ? parameters : had.SelectMany(name => parts[name]), .. foreign];
                CreateState(optimizer, list, group, now);
                group.Parameters = now;
            }

            return optimizer;
        };
    }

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

    private static bool HasMadeSteps(TorchSharp.Modules.OptimizerState state) =>
        state is SGD.State { momentum_buffer: not null } or MomentumState { momentum_buffer: not null }
        || ValuesOf(state).Any(static value => value is long and not 0);

    private static IEnumerable<object?> ValuesOf(TorchSharp.Modules.OptimizerState state) =>
        state.GetType().GetFields().Select(field => field.GetValue(state));

    /// <summary>Makes an optimizer's state for parameters that a group is to have.</summary>
    private static void CreateState(optim.Optimizer optimizer, IList<ParamGroup> groups, ParamGroup group, Parameter[] added)
    {
        // TorchSharp makes state for new groups only; the options, which are shared, would begin anew with one.
        double initial = group.InitialLearningRate;
        var temporary = (ParamGroup)Activator.CreateInstance(group.GetType())!;
        (temporary.Parameters, temporary.Options) = (added, group.Options);
        optimizer.add_param_group(temporary);
        groups.Remove(temporary);
        group.InitialLearningRate = initial;
    }
}
