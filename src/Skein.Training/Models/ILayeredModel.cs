using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// A model that applies a list of layers in order. It can be split into pipeline stages, and sharded or checkpointed layer by layer.
/// </summary>
public interface ILayeredModel
{
    /// <summary>
    /// The layers, each mapping one tensor to one. The model's forward calls them in this order and does nothing else. Entries
    /// may be replaced by modules of the same function.
    /// </summary>
    ModuleList<nn.Module<Tensor, Tensor>> Layers { get; }
}
