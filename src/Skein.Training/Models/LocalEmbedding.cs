using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>Creates embedding tables that are stored in the model as ordinary parameters, with dense gradients.</summary>
internal static class LocalEmbedding
{
    /// <summary>Creates an embedding table, initialized from LibTorch's random generator.</summary>
    public static nn.Module<Tensor, Tensor> Create(EmbeddingSpec spec)
    {
        // Not Embedding_from_pretrained: in TorchSharp 0.107 the parameter it registers is not the one that it uses.
        Embedding table = nn.Embedding(spec.Rows, spec.Dimension);
        nn.init.normal_(table.weight!, 0, spec.InitialDeviation);
        return table;
    }
}
