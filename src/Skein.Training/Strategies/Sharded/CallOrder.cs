using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// Predicts from a model's structure in which order its modules are called, so that ZeRO can prefetch the next sharding unit.
/// </summary>
internal static class CallOrder
{
    /// <summary>Lists a module and its descendants depth first, which is the usual order of their calls.</summary>
    public static IEnumerable<nn.Module> ListDepthFirst(nn.Module module) => module.children().SelectMany(ListDepthFirst).Prepend(module);

    /// <summary>
    /// Returns the outermost routers. A router is a module whose own code decides which units run, so that ranks may call different ones,
    /// as with a mixture of experts. Only a <c>Sequential</c> and an <see cref="ILayeredModel"/> are known to call their layers in order.
    /// </summary>
    /// <param name="module">The model, or a part of it.</param>
    /// <param name="units">The modules that are sharding units.</param>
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
