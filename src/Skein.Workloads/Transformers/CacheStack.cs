using Skein.Training.LibTorch;

namespace Skein.Workloads.Transformers;

/// <summary>
/// The caches of several texts as the rows of one tensor for each layer, so that a GPU writes and attends to all of them at once. Each
/// cache becomes a view of its row. The stack lasts until a cache leaves it, and its memory until all have left. Not thread-safe.
/// </summary>
internal sealed class CacheStack : IDisposable
{
    /// <summary>Lengths are rounded to a multiple of this, because cuDNN plans its attention anew for each shape.</summary>
    public const int Granularity = 256;

    private readonly KeyValueCache[] rows;
    private readonly int tokens;
    private readonly List<(Tensor Keys, Tensor Values)> layers = [];

    private CacheStack(KeyValueCache[] rows, int tokens)
    {
        this.rows = rows;
        this.tokens = tokens;
    }

    /// <summary>Returns a stack of exactly these caches, with room for one more token. It copies them only if they have none.</summary>
    public static CacheStack Of(IReadOnlyList<KeyValueCache> caches)
    {
        int needed = caches.Max(static cache => cache.Length) + 1;
        if (caches[0].Stack is { } present && present.tokens >= needed && present.rows.SequenceEqual(caches)) return present;

        foreach (KeyValueCache cache in caches) cache.Stack?.Dispose();
        int capacity = caches.Max(static cache => cache.Capacity);
        var stack = new CacheStack([.. caches], Math.Min(RoundUp(needed + (needed / 4)), capacity));
        foreach (KeyValueCache cache in caches) cache.Stack = stack;
        // Layer by layer, so that only one of them exists twice.
        for (int layer = 0; layer < caches[0].Layers; layer++) stack.StackLayer(layer);
        return stack;
    }

    /// <summary>Returns a range of the padded rows that includes the tokens from <paramref name="first"/> to the given last one.</summary>
    public (int First, int End) Cover(int first, int last) => (first / Granularity * Granularity, Math.Min(RoundUp(last + 1), tokens));

    /// <summary>Returns the places of the texts' next tokens, for <see cref="Add"/>.</summary>
    public Tensor FindNextPlaces(Device device)
    {
        long[] places = [.. rows.Select((cache, row) => ((long)row * tokens) + cache.Length)];
        return PinnedMemory.Upload(tensor(places), device);
    }

    /// <summary>Adds one token [n, 1, heads, width] to each text, and returns the layer's padded [n, tokens, heads, width].</summary>
    public (Tensor Keys, Tensor Values) Add(int layer, Tensor places, Tensor keys, Tensor values)
    {
        (Tensor allKeys, Tensor allValues) = layers[layer];
        allKeys.flatten(0, 1).index_copy_(0, places, keys.squeeze(1));
        allValues.flatten(0, 1).index_copy_(0, places, values.squeeze(1));
        return (allKeys, allValues);
    }

    /// <summary>Ends the stack. The caches keep their rows.</summary>
    public void Dispose()
    {
        foreach (KeyValueCache cache in rows) cache.Stack = null;
        foreach ((Tensor keys, Tensor values) in layers)
        {
            keys.Dispose();
            values.Dispose();
        }
    }

    private static int RoundUp(int length) => (length + Granularity - 1) / Granularity * Granularity;

    private void StackLayer(int layer)
    {
        (Tensor firstKeys, Tensor firstValues) = rows[0][layer];
        Tensor keys = Allocate(firstKeys);
        Tensor values = Allocate(firstValues);
        layers.Add((keys, values));
        foreach ((int row, KeyValueCache cache) in rows.Index()) cache.MoveLayer(layer, keys.narrow(0, row, 1), values.narrow(0, row, 1));
    }

    // Zeros, because attention multiplies the padding by 0, which would not remove a NaN.
    private Tensor Allocate(Tensor like) => like.new_zeros([rows.Length, tokens, like.size(2), like.size(3)]).DetachFromDisposeScope();
}
