using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>A view of the buffers and settings of a batch norm layer, which is TorchSharp's or a synchronized replacement.</summary>
internal sealed record BatchNormView(nn.Module Module, Tensor Mean, Tensor Variance, Tensor? Batches, double Epsilon)
{
    /// <summary>The layer's momentum when this view was made.</summary>
    public required double? Momentum { get; init; }

    public required Action<double?> SetMomentum { get; init; }

    /// <summary>Whether a pass in training mode is a collective.</summary>
    public required bool IsSynchronized { get; init; }

    /// <summary>Returns null unless the module is TorchSharp's batch norm, and tracks statistics.</summary>
    public static BatchNormView? Find(nn.Module module)
    {
        if (module is not BatchNorm { running_mean: { } mean } layer) return null;
        return new(layer, mean, layer.running_var!, layer.num_batches_tracked, layer.eps)
        {
            Momentum = layer.momentum,
            SetMomentum = value => layer.momentum = value,
            IsSynchronized = BatchNormHooks.NormalizerOf(layer) is not null,
        };
    }
}
