using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// Describes one <em>sharding unit</em> of ZeRO: parameters that are gathered and reduced together, and the modules whose calls need them.
/// <see cref="Of"/> partitions a model into units, like FSDP's wrap policy.
/// </summary>
/// <param name="Name">The unit's name in messages.</param>
/// <param name="Modules">
/// The modules that need the unit. Tied parameters have several. There are none if no hook can detect when the parameters are needed.
/// </param>
/// <param name="Parameters">The parameters, which have one dtype and device, and are all trained or all frozen.</param>
internal sealed record UnitPlan(string Name, IReadOnlyList<nn.Module> Modules, IReadOnlyList<NamedParameter> Parameters)
{
    /// <summary>
    /// If this unit is a block, the modules of the unit that it was split from, into which it can be merged again; otherwise null.
    /// </summary>
    public IReadOnlyList<nn.Module>? Outer { get; private init; }

    /// <summary>
    /// Partitions a model into units:
    /// <list type="number">
    /// <item>Choose modules: those that the options select, or else the model's layers. A parameter's <em>owners</em> are the chosen
    /// modules that contain it.</item>
    /// <item>If the options select none, let <see cref="UnitFinder"/> split large units into <em>blocks</em>, their large
    /// submodules.</item>
    /// <item>Group the parameters that have the same owners, block, dtype, device and <c>requires_grad</c>.</item>
    /// </list>
    /// So tied embeddings, which have two owners, form a separate unit. Parameters without an owner belong to the root module's unit.
    /// </summary>
    /// <param name="model">The model.</param>
    /// <param name="options">The settings, whose <see cref="ShardedOptions.Units"/> may choose the modules.</param>
    /// <param name="findsBlocks">Whether large default units are split into their blocks.</param>
    public static IReadOnlyList<UnitPlan> Of(nn.Module model, ShardedOptions options, bool findsBlocks = true)
    {
        (string Name, nn.Module Module)[] chosen = [.. options.Units is { } units ? Choose(model, units) : LayersOf(model)];
        Dictionary<Parameter, List<int>> owners = FindOwners(chosen);
        // Not split are an ILayeredModel, which has named its units, and a model without call hooks, which one rank may run alone.
        bool maySplit = findsBlocks && options.Units is null && ModuleCalls.CanBeHooked(model) && model is not ILayeredModel;
        (string, nn.Module)[] splittable = model is Sequential ? chosen : [("", model)];
        Dictionary<Tensor, (string Name, nn.Module Module)> blocks = UnitFinder.Find(model, maySplit ? splittable : []);

        // Frozen parameters form separate units, because weight decay on a shared shard would change them too.
        var groups = ModelParameters.Of(model).GroupBy(entry => (
            Owners: string.Join(',', owners.GetValueOrDefault(entry.Parameter, [])),
            Block: (string?)blocks.GetValueOrDefault(entry.Parameter).Name,
            Type: RequireShardableType(entry),
            Device: entry.Parameter.device.ToString(),
            IsTrained: entry.Parameter.requires_grad));
        return [.. groups.Select(group => CreateUnit([.. group]))];

        UnitPlan CreateUnit(NamedParameter[] parameters)
        {
            Parameter first = parameters[0].Parameter;
            (string Name, nn.Module Module)[] modules = [.. owners.GetValueOrDefault(first, []).Select(index => chosen[index])];
            string name = string.Join(" and ", modules.Select(static entry => entry.Name));
            UnitPlan unit = modules.Length > 0
                ? new UnitPlan(name, [.. modules.Select(static entry => entry.Module)], parameters)
                : new UnitPlan("the model", ModuleCalls.CanBeHooked(model) ? [model] : [], parameters);
            if (!blocks.TryGetValue(first, out (string Name, nn.Module Module) block)) return unit;
            return unit with { Name = block.Name, Modules = [block.Module], Outer = unit.Modules };
        }
    }

    /// <summary>Returns a warning if one unit holds most of a large model and could be split; otherwise null.</summary>
    /// <param name="plan">The units.</param>
    /// <param name="obstacle">The reason why the unit was not split; null if that is unknown.</param>
    public static string? DescribeOversized(IReadOnlyList<UnitPlan> plan, string? obstacle = null)
    {
        long total = plan.SelectMany(static unit => unit.Parameters).Sum(static entry => entry.Bytes);
        if (total < UnitFinder.LargeModelBytes) return null;
        IGrouping<string, long> largest = plan.SelectMany(static unit => unit.Parameters, static (unit, entry) => (unit.Name, entry.Bytes))
            .GroupBy(static entry => entry.Name, static entry => entry.Bytes).MaxBy(static unit => unit.Sum())!;
        long bytes = largest.Sum();
        bool isOneTensor = largest.Max() > bytes / 2;
        if (bytes <= total / 2 || isOneTensor) return null;
        string remedy = obstacle is not null
            ? $"it is not split into its blocks, because {obstacle}. If the loop reads no weight between the model's call and its Step, "
                + "choose smaller units with ShardedOptions.Units"
            : "choose smaller units with ShardedOptions.Units. A block becomes a unit by itself only if a Trainer or a DistributedLoop "
                + "attaches the model, both are invoked with call(), and the block's parents use neither its forward() nor its "
                + "parameters. Wrap a layer that is called with a mask in a module of your own";
        return $"the sharding unit '{largest.Key}' holds {bytes >> 20} of the model's {total >> 20} MiB, and every rank needs memory for "
            + $"all of it: {remedy}";
    }

    // Returns the modules that the user's policy selects, except the model itself, which is the unit of all other parameters anyway.
    private static IEnumerable<(string Name, nn.Module Module)> Choose(nn.Module model, Func<string, nn.Module, bool> units) =>
        model.named_modules().Where(entry => units(entry.name, ModuleTree.Unwrap(entry.module)))
            .Select(entry => ModuleCode.FindHooked(model, entry))
            .Where(entry => entry.Module != model)
            .Distinct();

    // Returns, for each parameter, the indices of the chosen modules that contain it.
    private static Dictionary<Parameter, List<int>> FindOwners((string Name, nn.Module Module)[] chosen)
    {
        var owners = new Dictionary<Parameter, List<int>>(ModelParameters.Identity);
        for (int i = 0; i < chosen.Length; i++)
        {
            if (!ModuleCalls.CanBeHooked(chosen[i].Module))
            {
                throw new NotSupportedException(
                    $"module '{chosen[i].Name}' is a {chosen[i].Module.GetType().Name}, which is never called as a module, so it cannot be "
                    + "a sharding unit: remove it from ShardedOptions.Units");
            }

            foreach (Parameter parameter in chosen[i].Module.parameters())
            {
                if (!owners.TryGetValue(parameter, out List<int>? list)) owners[parameter] = list = [];
                if (list.Count == 0 || list[^1] != i) list.Add(i);
            }
        }

        return owners;
    }

    private static IEnumerable<(string Name, nn.Module Module)> LayersOf(nn.Module model) => model switch
    {
        ILayeredModel layered => layered.Layers.Select(static (layer, index) => ($"layer {index}", (nn.Module)layer)),
        Sequential sequential => sequential.named_children(),
        _ => [],
    };

    private static ScalarType RequireShardableType(NamedParameter entry) =>
        entry.Parameter.dtype is ScalarType.Float32 or ScalarType.BFloat16 or ScalarType.Float16
        ? entry.Parameter.dtype
        : throw new NotSupportedException(
            $"parameter '{entry.Name}' is {entry.Parameter.dtype}, but sharding supports only Float32, BFloat16 and Float16");
}
