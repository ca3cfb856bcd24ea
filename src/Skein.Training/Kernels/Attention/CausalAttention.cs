using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Attention;

/// <summary>
/// Causal attention as two batched matrix products, for training on short sequences on a CPU. There LibTorch's flash attention makes
/// thousands of tiny products and repeats them in the backward pass, while the [t, t] weights still take little memory.
/// </summary>
/// <remarks>
/// It is used for up to 256 tokens, and stores heads × length floats per token and layer. Longer sequences and evaluation use flash
/// attention.
/// </remarks>
internal static class CausalAttention
{
    private const int LongestSequence = 256;

    // From this length on, flash attention works on blocks of 256 queries.
    private const int LargeFlashBlocks = 768;

    public static bool IsFasterFor(Tensor queries) =>
        IsShort(queries.size(2))
        && (queries is { dtype: ScalarType.Float32, device_type: DeviceType.CPU } || FusedAttention.Suits(queries));

    public static bool IsShort(long tokens) => tokens <= LongestSequence;

    /// <summary>Whether attention over so many tokens, here or in LibTorch, consists of few large matrix products.</summary>
    public static bool HasLargeProducts(int tokens) => IsShort(tokens) || HasLargeFlashBlocks(tokens);

    public static bool HasLargeFlashBlocks(int tokens) => tokens >= LargeFlashBlocks;

    /// <summary>Computes softmax(q kᵀ / √d + mask) v. All tensors are [n, heads, t, d].</summary>
    public static Tensor Apply(Tensor queries, Tensor keys, Tensor values)
    {
        if (FusedAttention.Suits(queries)) return FusedAttention.Apply(queries, keys, values);
        using var scope = NewDisposeScope();
        long[] shape = queries.shape;
        Tensor mask = full(shape[2], shape[2], float.NegativeInfinity, float32).triu(1);
        Tensor scores = (queries.flatten(0, 1) * (1 / Math.Sqrt(shape[3]))).bmm(keys.flatten(0, 1).transpose(1, 2)).add_(mask);
        return scores.softmax(-1).bmm(values.flatten(0, 1)).view(shape).MoveToOuterDisposeScope();
    }
}
