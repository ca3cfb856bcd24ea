using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>What a model's structure says about the order in which its modules are called.</summary>
internal static class CallOrder
{
    /// <summary>Lists a module and its descendants depth first, which is the usual order of their calls.</summary>
    public static IEnumerable<nn.Module> ListInExpectedOrder(nn.Module module) => module.children().SelectMany(ListInExpectedOrder).Prepend(module);

    /// <summary>Returns the outermost modules whose own code decides which units run, so that the ranks may call different ones.</summary>
    /// <param name="module">The model, or a part of it.</param>
    /// <param name="units">The modules that are units.</param>
    public static IEnumerable<nn.Module> FindRouters(nn.Module module, IReadOnlySet<nn.Module> units)
    {
        if (!module.modules().Any(units.Contains)) return [];
        IEnumerable<nn.Module>? layers = module switch
        {
            ILayeredModel layered => layered.Layers,
            Sequential when module.GetType() == typeof(Sequential) => module.children(),
            _ => null,
        };
        return layers?.SelectMany(layer => FindRouters(layer, units)) ?? [module];
    }
}
