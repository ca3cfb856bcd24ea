using static TorchSharp.torch;

namespace Skein.Training.Kernels.Attention;

/// <summary>
/// Causal attention to the latest tokens only (Beltagy et al. 2020, "Longformer"), in time and memory that are proportional to the tokens.
/// The queries are cut into blocks of the window's size. A block meets its own keys and those of the block before it, so all blocks of all
/// layers share one mask. Thread-safe.
/// </summary>
/// <param name="size">The number of tokens that a query sees, including its own.</param>
internal sealed class SlidingWindow(int size) : IDisposable
{
    [ThreadStatic]
    private static bool isTraced;

    private readonly Lock gate = new();

    // No buffer of a module, which would be saved with the model.
    private Tensor? mask;

    public int Size => size;

    /// <summary>
    /// Makes this thread's windows use one [t, t] mask until the result is disposed. A trace must hold for every length, but the blocks
    /// depend on it.
    /// </summary>
    public static IDisposable BeginTrace()
    {
        isTraced = true;
        return new Core.OnDispose(static () => isTraced = false);
    }

    /// <summary>Lets each token attend to its window. The tensors belong to the current dispose scope.</summary>
    /// <param name="queries">[n, t, heads, d].</param>
    /// <param name="keys">[n, t, key heads, d].</param>
    /// <param name="values">Like the keys.</param>
    /// <param name="attend">Maps such tensors and a mask, or null for a causal one, to [n, t, w].</param>
    public Tensor Attend(Tensor queries, Tensor keys, Tensor values, Func<Tensor, Tensor, Tensor, Tensor?, Tensor> attend)
    {
        long length = queries.size(1), rest = length - size;
        if (isTraced) return attend(queries, keys, values, ones(length, length, ScalarType.Bool, queries.device).tril().triu(1 - size));
        if (rest <= 0) return attend(queries, keys, values, null);
        long block = Math.Min(size, rest);
        long blocks = (rest + block - 1) / block;
        long padding = (blocks * block) - rest;

        Tensor first = attend(queries.narrow(1, 0, size), keys.narrow(1, 0, size), values.narrow(1, 0, size), null);
        Tensor later = attend(CutBlocks(Pad(queries), size), JoinNeighbours(keys), JoinNeighbours(values), GetMask(block, queries));
        return cat([first, later.reshape(queries.size(0), blocks * block, -1).narrow(1, 0, rest)], 1);

        // No token sees the padding, which comes last.
        Tensor Pad(Tensor heads) => padding == 0 ? heads : nn.functional.pad(heads, [0, 0, 0, 0, 0, padding]);

        Tensor CutBlocks(Tensor heads, long from) => heads.narrow(1, from, blocks * block).reshape(-1, block, heads.size(2), heads.size(3));

        Tensor JoinNeighbours(Tensor heads)
        {
            if (blocks == 1) return heads;
            Tensor padded = Pad(heads);
            return cat([CutBlocks(padded, 0), CutBlocks(padded, size)], 1);
        }
    }

    public void Dispose() => mask?.Dispose();

    // [block, size + block]: query i sees the keys i + 1 to i + size. LibTorch would copy a Boolean mask for each layer's backward pass.
    private Tensor GetMask(long block, Tensor like)
    {
        lock (gate)
        {
            if (mask is null || mask.size(0) < block || Foreach.KindOf(mask) != Foreach.KindOf(like))
            {
                Tensor visible = ones(block, size + block, ScalarType.Bool, like.device).tril(size).triu(1);
                Tensor additive = full(visible.shape, float.NegativeInfinity, like.dtype, like.device).masked_fill_(visible, 0);
                // The memory of the old mask lives as long as another thread's view of it.
                mask?.Dispose();
                mask = additive.DetachFromDisposeScope();
            }

            return mask.narrow(0, 0, block).narrow(1, 0, size + block);
        }
    }
}
