using Skein.Training;
using Skein.Training.Kernels.Attention;
using Skein.Workloads.Models;
using Skein.Workloads.Transformers;

namespace Skein.Workloads.Language;

/// <summary>Estimates the memory of training a built-in <see cref="Gpt"/>. Its tokens stay in the cache, whatever their number.</summary>
internal static class LanguageFootprint
{
    /// <summary>Returns the need of a model whose text fills every batch.</summary>
    public static MemoryNeed Estimate(GptConfiguration shape, MemoryUse use) =>
        new NetworkMemory(SizeOf(shape), trainingSamples: double.PositiveInfinity).Estimate(use);

    /// <summary>Returns the need of a model on a prepared corpus; null if the model has no estimate.</summary>
    /// <param name="ofModel">The workload's estimate for full batches.</param>
    /// <param name="windows">The number of training windows, which no batch exceeds.</param>
    /// <param name="loadedTokens">The number of tokens that are held as tensors.</param>
    /// <param name="use">The job.</param>
    public static MemoryNeed? Estimate(Func<MemoryUse, MemoryNeed?>? ofModel, int windows, long loadedTokens, MemoryUse use)
    {
        int windowsOfRank = ((windows - 1) / use.Mesh[MeshShape.Data]) + 1;
        MemoryNeed? model = ofModel?.Invoke(use with { Samples = Math.Min(use.Samples, windowsOfRank) });

        // A tensor is the copy of an array.
        double tokenBytes = sizeof(long) * loadedTokens;
        return model + new MemoryNeed(tokenBytes, tokenBytes);
    }

    private static NetworkSize SizeOf(GptConfiguration shape)
    {
        // Two norms and two residual sums; queries, keys and values, and attention's output before and after it is reshaped.
        const int StreamValues = 4, AttentionValues = 5, InnerValues = 2, LogitValues = 2;
        double width = shape.Width;
        double scores = CausalAttention.IsShort(shape.Context) ? shape.Heads * shape.Context : 0;
        double block = ((StreamValues + AttentionValues) * width) + (InnerValues * shape.InnerWidth) + scores;
        double perToken = (shape.Layers * block) + (LogitValues * shape.Vocabulary);

        double blockWeights = (4 * width * width) + (2 * width * shape.InnerWidth);
        double embeddings = (shape.TiesEmbeddings ? 1 : 2) * width * shape.Vocabulary;
        return new((shape.Layers * blockWeights) + embeddings, shape.Context * perToken);
    }
}
