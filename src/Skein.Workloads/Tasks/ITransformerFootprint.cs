namespace Skein.Workloads.Tasks;

/// <summary>The sizes behind the estimate of a transformer's memory.</summary>
internal interface ITransformerFootprint
{
    /// <summary>The length of the longest sequence.</summary>
    int Tokens { get; }

    /// <summary>Returns the weights of the embeddings, of each block, and of the head.</summary>
    LayerWeights[] WeighLayers(MemoryUse use);

    /// <summary>Returns the longest shorter context that fits, and keeps some of a usual answer; null if there is none.</summary>
    int? FindContext(Func<int, bool> fits);
}
