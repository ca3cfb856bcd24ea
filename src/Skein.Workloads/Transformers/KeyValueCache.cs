namespace Skein.Workloads.Transformers;

/// <summary>
/// The keys and values of the tokens that a <see cref="Gpt"/> has read of one text, so that it computes only the next token. It grows with
/// the text, since few answers reach their limit. Not thread-safe.
/// </summary>
/// <param name="capacity">The most tokens that it holds.</param>
internal sealed class KeyValueCache(int capacity) : IDisposable
{
    private const int SpareTokens = 256;

    private readonly List<(Tensor Keys, Tensor Values)> layers = [];

    // Whether the layers are rows of a stack's tensors, whose whole memory they keep alive.
    private bool isView;

    public int Capacity => capacity;

    /// <summary>The number of layers that have written to it.</summary>
    public int Layers => layers.Count;

    /// <summary>The stack of which it is a row; or null.</summary>
    public CacheStack? Stack { get; set; }

    /// <summary>The number of tokens that all layers have read.</summary>
    public int Length { get; private set; }

    /// <summary>The length that the cache has once all chunks of its prompt are read.</summary>
    public int PromptLength { get; private set; }

    /// <summary>The number of the prompt's tokens that are still to be read.</summary>
    public int Unread => Math.Max(0, PromptLength - Length);

    /// <summary>The memory that it has allocated.</summary>
    public long Bytes => layers.Sum(static layer => (layer.Keys.numel() + layer.Values.numel()) * layer.Keys.element_size());

    /// <summary>A layer's memory, [1, at least <see cref="Length"/>, heads, width].</summary>
    public (Tensor Keys, Tensor Values) this[int layer] => layers[layer];

    /// <summary>Adds what a layer has made of the tokens that follow, and returns all that it has, both [1, t, heads, width].</summary>
    public (Tensor Keys, Tensor Values) Add(int layer, Tensor keys, Tensor values)
    {
        long count = keys.shape[1];
        long needed = Math.Max(PromptLength, Length + count);
        if (layer == layers.Count) layers.Add((Allocate(keys, needed), Allocate(values, needed)));
        if (layers[layer].Keys.size(1) < needed) Reallocate(layer, needed);
        (Tensor allKeys, Tensor allValues) = layers[layer];
        allKeys.narrow(1, Length, count).copy_(keys);
        allValues.narrow(1, Length, count).copy_(values);
        return (allKeys.narrow(1, 0, Length + count), allValues.narrow(1, 0, Length + count));
    }

    /// <summary>Copies the tokens that it lacks of a prefix, from the cache of a text that starts with the same tokens.</summary>
    public void CopyPrefix(KeyValueCache source, int tokens)
    {
        using var scope = NewDisposeScope();
        int count = tokens - Length;
        foreach ((int layer, (Tensor keys, Tensor values)) in source.layers.Index())
        {
            Add(layer, keys.narrow(1, Length, count), values.narrow(1, Length, count));
        }

        Advance(count);
    }

    /// <summary>Copies a layer's tokens into rows of a stack, which it then uses and disposes.</summary>
    public void MoveLayer(int layer, Tensor keys, Tensor values)
    {
        Replace(layer, keys.DetachFromDisposeScope(), values.DetachFromDisposeScope());
        isView = true;
    }

    /// <summary>Moves into memory of its own, so that it can outlive the other rows of a stack without keeping them.</summary>
    public void Unstack()
    {
        if (!isView) return;
        for (int layer = 0; layer < layers.Count; layer++) Reallocate(layer, Length);
        isView = false;
    }

    /// <summary>Records that all layers have read more tokens.</summary>
    public void Advance(int tokens) => Length += tokens;

    /// <summary>Forgets the tokens, keeps the memory, and expects a prompt of so many tokens.</summary>
    public void StartPrompt(int tokens)
    {
        Length = 0;
        PromptLength = tokens;
    }

    public void Dispose()
    {
        Stack?.Dispose();
        foreach ((Tensor keys, Tensor values) in layers)
        {
            keys.Dispose();
            values.Dispose();
        }
    }

    private Tensor Allocate(Tensor like, long needed)
    {
        long tokens = Math.Min(capacity, needed + Math.Max(SpareTokens, needed / 4));
        return like.new_empty([1, tokens, like.size(2), like.size(3)]).DetachFromDisposeScope();
    }

    private void Reallocate(int layer, long needed)
    {
        Stack?.Dispose();
        Replace(layer, Allocate(layers[layer].Keys, needed), Allocate(layers[layer].Values, needed));
    }

    private void Replace(int layer, Tensor keys, Tensor values)
    {
        using Tensor oldKeys = layers[layer].Keys, oldValues = layers[layer].Values;
        layers[layer] = (keys, values);
        // The views keep the old memory until their scope ends.
        using var scope = NewDisposeScope();
        keys.narrow(1, 0, Length).copy_(oldKeys.narrow(1, 0, Length));
        values.narrow(1, 0, Length).copy_(oldValues.narrow(1, 0, Length));
    }
}
