using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// A model that applies a list of layers in order. It can be split into pipeline stages, and sharded or checkpointed layer by layer.
/// </summary>
public interface ILayeredModel
{
    /// <summary>
    /// The model's layers, each mapping one tensor to one tensor. The model's <c>forward</c> must call them in this order and do nothing
    /// else. Skein may replace an entry with an equivalent module.
    /// </summary>
    ModuleList<nn.Module<Tensor, Tensor>> Layers { get; }
}
