using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The parameters that make up a unit, and the modules whose forward needs them.</summary>
/// <param name="Name">For messages.</param>
/// <param name="Modules">
/// The modules: several where parameters are tied; none where nothing tells when the parameters are needed.
/// </param>
/// <param name="Parameters">Of one element type and device, all trained or all frozen.</param>
internal sealed record UnitPlan(string Name, IReadOnlyList<nn.Module> Modules, IReadOnlyList<NamedParameter> Parameters)
{
    /// <summary>For a block that <see cref="UnitFinder"/> chose, the modules of the unit that it was split from; otherwise null.</summary>
    public IReadOnlyList<nn.Module>? Outer { get; private init; }

    /// <summary>
    /// The units of a model. Parameters that several of the chosen modules have, as tied embeddings are, make a unit of their own;
    /// those that none of them has are needed by the model as a whole.
    /// </summary>
    /// <param name="model">The model.</param>
    /// <param name="options">May choose the modules.</param>
    /// <param name="findsBlocks">Whether large default units are split into their blocks.</param>
    public static IReadOnlyList<UnitPlan> Of(nn.Module model, ShardedOptions options, bool findsBlocks = true)
    {
        (string Name, nn.Module Module)[] chosen = [.. options.Units is { } units ? Choose(model, units) : LayersOf(model)];
        Dictionary<Parameter, List<int>> owners = FindOwners(chosen);
        // A model that is never called may be run by one rank alone, and an ILayeredModel has named its units.
        bool splits = findsBlocks && options.Units is null && ModuleCalls.AreTold(model) && model is not ILayeredModel;
        (string, nn.Module)[] splittable = model is Sequential ? chosen : [("", model)];
        Dictionary<Tensor, (string Name, nn.Module Module)> blocks = UnitFinder.Find(model, splits ? splittable : []);

        var plan = new List<UnitPlan>();
        // Frozen parameters are divided as well, but by themselves: an optimizer that decays weights would change them with the others.
        foreach (IGrouping<(string Owners, string? Block, ScalarType, string, bool), NamedParameter> unit in ModelParameters.Of(model)
            .GroupBy(entry => (
                string.Join(',', owners.GetValueOrDefault(entry.Parameter, [])), (string?)blocks.GetValueOrDefault(entry.Parameter).Name,
                RequireShardableType(entry), entry.Parameter.device.ToString(), entry.Parameter.requires_grad)))
        {
            Parameter first = unit.First().Parameter;
            List<int> ownerIndices = owners.GetValueOrDefault(first, []);
            UnitPlan outer = ownerIndices.Count > 0
                ? new UnitPlan(
                    string.Join(" and ", ownerIndices.Select(index => chosen[index].Name)),
                    [.. ownerIndices.Select(index => chosen[index].Module)],
                    [.. unit])
                : new UnitPlan("the model", ModuleCalls.AreTold(model) ? [model] : [], [.. unit]);
            plan.Add(blocks.TryGetValue(first, out (string Name, nn.Module Module) block)
                ? outer with { Name = block.Name, Modules = [block.Module], Outer = outer.Modules }
                : outer);
        }

        return plan;
    }

    /// <summary>Returns a warning if one unit holds most of a large model and could be split; otherwise null.</summary>
    public static string? DescribeOversized(IReadOnlyList<UnitPlan> plan)
    {
        long total = plan.SelectMany(static unit => unit.Parameters).Sum(static entry => entry.Bytes);
        if (total < UnitFinder.LargeModelBytes) return null;
        IGrouping<string, long> largest = plan.SelectMany(static unit => unit.Parameters, static (unit, entry) => (unit.Name, entry.Bytes))
            .GroupBy(static entry => entry.Name, static entry => entry.Bytes).MaxBy(static unit => unit.Sum())!;
        long bytes = largest.Sum();
        bool isOneTensor = largest.Max() > bytes / 2;
        return bytes <= total / 2 || isOneTensor ? null
            : $"the sharding unit '{largest.Key}' holds {bytes >> 20} of the model's {total >> 20} MiB, and every rank needs memory for "
                + "all of it: choose smaller units with ShardedOptions.Units. A block becomes a unit by itself only if a Trainer attaches "
                + "the model, both are invoked with call(), and the block's parents use neither its forward() nor its parameters. Wrap "
                + "a layer that is called with a mask in a module of your own";
    }

    // The model itself is the unit of all other parameters anyway.
    private static IEnumerable<(string Name, nn.Module Module)> Choose(nn.Module model, Func<string, nn.Module, bool> units) =>
        model.named_modules().Where(entry => units(entry.name, ModuleTree.Unwrap(entry.module)))
            .Select(entry => ModuleCode.FindHooked(model, entry))
            .Where(entry => entry.Module != model)
            .Distinct();

    private static Dictionary<Parameter, List<int>> FindOwners((string Name, nn.Module Module)[] chosen)
    {
        var owners = new Dictionary<Parameter, List<int>>(ModelParameters.Identity);
        for (int i = 0; i < chosen.Length; i++)
        {
            if (!ModuleCalls.AreTold(chosen[i].Module))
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
