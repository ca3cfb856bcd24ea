namespace Skein.Workloads.Transformers;

/// <summary>A layer's attention of new tokens to themselves and to the tokens in their texts' caches.</summary>
/// <param name="window">The number of latest tokens that a token sees; null for all.</param>
/// <param name="mixFromStart">Causal attention without a cache: queries, keys and values [n, t, heads, d] to [n, t, h * d].</param>
internal sealed class CachedAttention(int? window, Func<Tensor, Tensor, Tensor, Tensor> mixFromStart)
{
    /// <summary>Each text attends to its own cache, so none is padded, and none depends on the lengths of the others.</summary>
    public Tensor Mix(Tensor queries, Tensor keys, Tensor values, CachedTexts texts, int layer)
    {
        var mixed = new Tensor[texts.Caches.Count];
        foreach ((int text, KeyValueCache cache) in texts.Caches.Index())
        {
            (Tensor allKeys, Tensor allValues) = cache.Add(layer, keys.narrow(0, text, 1), values.narrow(0, text, 1));
            Tensor own = queries.narrow(0, text, 1);
            if (cache.Length == 0) mixed[text] = mixFromStart(own, allKeys, allValues);
            else mixed[text] = own.size(1) == 1 ? MixLast(own, allKeys, allValues) : MixChunk(own, allKeys, allValues);
        }

        return cat(mixed, 0);
    }

    // The last token's queries [1, 1, h, d], and the keys and values of all tokens, to [1, 1, h * d].
    private Tensor MixLast(Tensor queries, Tensor keys, Tensor values)
    {
        if (window is { } last && last < keys.shape[1]) (keys, values) = (keys.narrow(1, -last, last), values.narrow(1, -last, last));
        // The heads that share a key head pass as its sequence of queries, which saves repeating the cache for each of them.
        Tensor grouped = queries.reshape(1, keys.shape[2], -1, keys.size(3));
        return nn.functional.scaled_dot_product_attention(grouped, keys.transpose(1, 2), values.transpose(1, 2)).reshape(1, 1, -1);
    }

    // The last tokens' queries [1, t, h, d], and the keys and values of all tokens, to [1, t, h * d].
    private Tensor MixChunk(Tensor queries, Tensor keys, Tensor values)
    {
        long count = queries.size(1);
        long reach = window is { } last ? Math.Min(keys.size(1), count + last - 1) : keys.size(1);
        // The key heads pass as the batch, so that their query heads share the cache without a copy.
        Tensor grouped = queries.reshape(count, keys.size(2), -1, keys.size(3)).permute(1, 2, 0, 3);      // [kv, h / kv, t, d]
        Tensor visible = CausalMask.Create(count, reach, window, queries.device);
        Tensor mixed = nn.functional.scaled_dot_product_attention(grouped, Share(keys), Share(values), visible);
        return mixed.permute(2, 0, 1, 3).reshape(1, count, -1);

        Tensor Share(Tensor cached) => cached.narrow(1, -reach, reach).permute(2, 0, 1, 3).expand(-1, grouped.size(1), -1, -1);
    }
}
