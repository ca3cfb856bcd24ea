using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Finds the blocks of a large module that can be units of their own, at any depth, like FSDP's size-based wrap policy. A block qualifies
/// only if the code around it reaches its parameters through <c>call</c> alone.
/// </summary>
internal static class UnitFinder
{
    /// <summary>The size from which it matters that a model is gathered in parts.</summary>
    public const long LargeModelBytes = 8 << 20;

    // A smaller unit costs more in latency than it saves in memory.
    private const long MinBlockBytes = 256 << 10;

    // A unit is split if it holds more than this part of the model.
    private const int PartOfModel = 4;

    /// <summary>Returns the innermost block of each parameter that has one. A shared parameter's block contains all its uses.</summary>
    /// <param name="model">The model.</param>
    /// <param name="units">The modules to split, by their names in the model; the model's own name is empty.</param>
    public static Dictionary<Tensor, (string Name, nn.Module Module)> Find(nn.Module model, (string Name, nn.Module Module)[] units)
    {
        var owners = new Dictionary<Tensor, (string Name, nn.Module Module)>(ModelParameters.Identity);
        long total = CountBytes(model);
        if (total < LargeModelBytes) return owners;
        (string Name, nn.Module Module)[] blocks = [.. units.SelectMany(unit => Split(unit.Name, unit.Module, [], total))];
        IEnumerable<IGrouping<Tensor, string>> places = model.named_modules().Append((name: "", module: model))
            .SelectMany(static entry => entry.module.parameters(recurse: false), static (entry, parameter) => (entry.name, parameter))
            .GroupBy(static Tensor (entry) => entry.parameter, static entry => $"{entry.name}.", ModelParameters.Identity);
        foreach (IGrouping<Tensor, string> paths in places)
        {
            // A block comes before those inside it.
            int innermost = Array.FindLastIndex(
                blocks, block => paths.All(path => path.StartsWith($"{block.Name}.", StringComparison.Ordinal)));
            if (innermost >= 0) owners[paths.Key] = blocks[innermost];
        }

        return owners;
    }

    private static IEnumerable<(string, nn.Module)> Split(string name, nn.Module unit, ModuleCode[] outer, long total)
    {
        long bytes = CountBytes(unit);
        if (bytes <= total / PartOfModel) return [];
        // Splitting BERT's input layer, for example, would save little memory, and cost every unit a round of the UnitArbiter.
        bool isMostlyOneTensor = unit.parameters().Max(CountBytes) > bytes * 0.75;
        return isMostlyOneTensor ? [] : FindBlocks(name, unit, [.. outer, ModuleCode.OfForward(unit)], total);
    }

    private static IEnumerable<(string, nn.Module)> FindBlocks(string prefix, nn.Module parent, ModuleCode[] callers, long total)
    {
        // Recomputation would gather each inner unit a third time.
        if (ActivationCheckpointing.Recomputes(parent)) return [];
        return parent.named_children().Where(static child => CountBytes(child.module) >= MinBlockBytes).SelectMany(child =>
        {
            string name = prefix.Length == 0 ? child.name : $"{prefix}.{child.name}";
            bool isUnit = ModuleCalls.AreTold(child.module) && !callers.Any(code => code.Bypasses(child.module));
            return isUnit
                ? Split(name, child.module, callers, total).Prepend((name, child.module))
                : FindBlocks(name, child.module, [.. callers, ModuleCode.OfAllMethods(child.module)], total);
        });
    }

    private static long CountBytes(nn.Module module) => module.parameters().Distinct<Tensor>(ModelParameters.Identity).Sum(CountBytes);

    private static long CountBytes(Tensor parameter) => parameter.numel() * parameter.ElementSize;
}
