using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// Finds the submodules (blocks) of a large model that can be sharding units, at any depth, like FSDP's size-based wrap policy. A block
/// qualifies only if the code around it uses its parameters solely through <c>call</c>, which runs the hooks that unshard them.
/// </summary>
/// <remarks>
/// A sharding unit is a group of parameters that ZeRO all-gathers and frees together, so smaller units need less memory. The search
/// recurses:
/// <list type="number">
/// <item><see cref="Split"/> leaves a unit alone unless it has more than a quarter of the model.</item>
/// <item><see cref="FindBlocks"/> looks at each large child. It reads the IL of the enclosing modules (<see cref="ModuleCode"/>) to see
/// whether they might bypass the child's hooks, by calling <c>forward</c> or reading its weights.</item>
/// <item>A child that is not bypassed becomes a block, and may be split in turn. In any other child, the search continues.</item>
/// </list>
/// </remarks>
internal static class UnitFinder
{
    /// <summary>The model size from which unsharding block by block saves a worthwhile amount of memory.</summary>
    public const long LargeModelBytes = 8 << 20;

    // A smaller unit costs more in latency than it saves in memory.
    private const long MinBlockBytes = 256 << 10;

    // A unit is split if it holds more than 1 / MaxUnitDivisor of the model.
    private const int MaxUnitDivisor = 4;

    /// <summary>Returns the innermost block of each parameter that has one. A shared parameter's block contains all its uses.</summary>
    /// <param name="model">The model.</param>
    /// <param name="units">The modules to split, by their names in the model; the model's own name is empty.</param>
    public static Dictionary<Tensor, (string Name, nn.Module Module)> Find(nn.Module model, (string Name, nn.Module Module)[] units)
    {
        var owners = new Dictionary<Tensor, (string Name, nn.Module Module)>(ModelParameters.Identity);
        long modelBytes = CountBytes(model);
        if (modelBytes < LargeModelBytes) return owners;
        (string Name, nn.Module Module)[] blocks = [.. units.SelectMany(unit => Split(unit.Name, unit.Module, [], modelBytes))];
        // For each parameter, the paths of the modules that own it. A tied parameter has several.
        IEnumerable<IGrouping<Tensor, string>> ownerPaths = model.named_modules().Append((name: "", module: model))
            .SelectMany(static entry => entry.module.parameters(recurse: false), static (entry, parameter) => (entry.name, parameter))
            .GroupBy(static Tensor (entry) => entry.parameter, static entry => $"{entry.name}.", ModelParameters.Identity);
        foreach (IGrouping<Tensor, string> paths in ownerPaths)
        {
            // A block is listed before the blocks inside it, so the last one that contains all paths is the innermost.
            int innermost = Array.FindLastIndex(
                blocks, block => paths.All(path => path.StartsWith($"{block.Name}.", StringComparison.Ordinal)));
            if (innermost >= 0) owners[paths.Key] = blocks[innermost];
        }

        return owners;
    }

    /// <summary>
    /// Returns the blocks inside a unit that is worth splitting. <paramref name="outer"/> is the code of the modules around the unit.
    /// </summary>
    private static IEnumerable<(string, nn.Module)> Split(string name, nn.Module unit, ModuleCode[] outer, long modelBytes)
    {
        long bytes = CountBytes(unit);
        if (bytes <= modelBytes / MaxUnitDivisor) return [];
        // Splitting BERT's input layer, for example, would save little memory, and cost every unit a round of the UnitArbiter.
        bool isMostlyOneTensor = unit.parameters().Max(CountBytes) > bytes * 0.75;
        return isMostlyOneTensor ? [] : FindBlocks(name, unit, [.. outer, ModuleCode.OfForward(unit)], modelBytes);
    }

    /// <summary>Returns the large descendants of a module that none of the <paramref name="callers"/> uses without <c>call</c>.</summary>
    private static IEnumerable<(string, nn.Module)> FindBlocks(string prefix, nn.Module parent, ModuleCode[] callers, long modelBytes)
    {
        // Activation checkpointing would gather each inner unit a third time.
        if (ActivationCheckpointing.Recomputes(parent)) return [];
        return parent.named_children().Where(static child => CountBytes(child.module) >= MinBlockBytes).SelectMany(child =>
        {
            string name = prefix.Length == 0 ? child.name : $"{prefix}.{child.name}";
            bool isUnit = ModuleCalls.CanBeHooked(child.module) && !callers.Any(code => code.Bypasses(child.module));
            return isUnit
                ? Split(name, child.module, callers, modelBytes).Prepend((name, child.module))
                : FindBlocks(name, child.module, [.. callers, ModuleCode.OfAllMethods(child.module)], modelBytes);
        });
    }

    private static long CountBytes(nn.Module module) => module.parameters().Distinct<Tensor>(ModelParameters.Identity).Sum(CountBytes);

    private static long CountBytes(Tensor parameter) => parameter.numel() * parameter.ElementSize;
}
