using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.State;

/// <summary>Finds the buffers that a model's normalization layers update in training.</summary>
internal static class NormStatistics
{
    public const string Mean = "running_mean";

    private const string Variance = "running_var", Counter = "num_batches_tracked";

    public static bool IsCounter(string buffer) => buffer.EndsWith(Counter, StringComparison.Ordinal);

    public static bool IsVariance(string buffer) => buffer.EndsWith(Variance, StringComparison.Ordinal);

    /// <summary>Lists the running statistics and the counts of batches of those normalization layers that are not frozen.</summary>
    public static IEnumerable<(string Name, Tensor Buffer)> List(nn.Module model, Func<nn.Module, bool> isFrozen) =>
        from layer in ModuleTree.Named(model).Prepend((Name: "", Module: model))
        where layer.Module is BatchNorm or InstanceNorm && !isFrozen(layer.Module)
        from entry in layer.Module.named_buffers(recurse: false)
        where entry.name is Mean or Variance or Counter
        select (layer.Name is "" ? entry.name : $"{layer.Name}.{entry.name}", entry.buffer);
}
