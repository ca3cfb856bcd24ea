using Skein.Training.Kernels.Attention;
using Skein.Training.LibTorch;
using Skein.Workloads.Transformers;

namespace Skein.Workloads.FineTuning;

/// <summary>Decides whether a fine-tune gains from <see cref="OneDnnMatmul"/>, which pays only for few, large products.</summary>
/// <remarks>
/// On an AMD processor with AVX-512, a fine-tune uses oneDNN unless its layers are small, or it needs flash attention on fewer than 768
/// tokens. So decoders on up to 256 tokens use it, as do models with attention dropout, such as BERT.
/// <c>benchmarks/training/cpu_products.py</c> measures the gain. A model with random weights decides for itself.
/// </remarks>
internal static class ProductLibrary
{
    /// <summary>Returns whether a model's products are large enough.</summary>
    /// <param name="shape">The model.</param>
    /// <param name="batch">The number of sequences in a step.</param>
    /// <param name="usual">The usual length over which a token attends.</param>
    /// <param name="longest">The length of the longest sequence.</param>
    public static bool GainsFromOneDnn(GptConfiguration shape, int batch, double usual, int longest)
    {
        if (OneDnnMatmul.EstimateGain(batch * usual, (double)shape.Width * shape.Width) <= 0) return false;
        // With dropout, LibTorch computes attention as two batched products instead of flash attention's thousands.
        if (shape.AttentionDropout > 0) return true;
        bool isCausal = shape.Encoder is null && !shape.Windows.Any(window => window < longest);
        return CausalAttention.IsShort(longest) ? isCausal : CausalAttention.HasLargeFlashBlocks((int)usual);
    }

    /// <summary>Returns a workload whose model prefers oneDNN.</summary>
    public static Workload PreferOneDnn(Workload workload)
    {
        var model = workload.Models[0];
        return workload with { Models = [model with { Create = data => OneDnnMatmul.Prefer(model.Create(data)) }] };
    }
}
