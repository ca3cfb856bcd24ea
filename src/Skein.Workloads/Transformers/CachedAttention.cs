namespace Skein.Workloads.Transformers;

/// <summary>A layer's attention of new tokens to themselves and to the tokens in their texts' caches.</summary>
/// <param name="window">The number of latest tokens that a token sees; null for all.</param>
/// <param name="mixFromStart">Causal attention without a cache: queries, keys and values [n, t, heads, d] to [n, t, h * d].</param>
internal sealed class CachedAttention(int? window, Func<Tensor, Tensor, Tensor, Tensor> mixFromStart)
{
    /// <summary>Adds the new keys and values [n, t, heads, d] to the caches, and returns the attention's result [n, t, h * d].</summary>
    public Tensor Mix(Tensor queries, Tensor keys, Tensor values, CachedTexts texts, int layer)
    {
        if (texts.Stack is { } stack)
        {
            (Tensor allKeys, Tensor allValues) = stack.Add(layer, texts.Places!, keys, values);
            (long first, Tensor visible) = texts.FindVisible(window);
            return MixLast(queries, allKeys.narrow(1, first, visible.size(3)), allValues.narrow(1, first, visible.size(3)), visible);
        }

        (Tensor Keys, Tensor Values)[] cached =
            [.. texts.Caches.Select((cache, text) => cache.Add(layer, keys.narrow(0, text, 1), values.narrow(0, text, 1)))];
        if (texts.Longest == 0 && cached.Length > 1) return mixFromStart(queries, keys, values);
        // Each text attends to its own cache, so none is padded, and none depends on the lengths of the others.
        return cat([.. cached.Select((own, text) => MixOne(queries.narrow(0, text, 1), own.Keys, own.Values))], 0);
    }

    // The last tokens' queries [n, 1, h, d], and keys and values [n, t, heads, d], to [n, 1, h * d].
    private static Tensor MixLast(Tensor queries, Tensor keys, Tensor values, Tensor? visible)
    {
        // The heads that share a key head pass as its sequence of queries, which saves repeating the cache for each of them.
        Tensor grouped = queries.reshape(keys.size(0), keys.size(2), -1, keys.size(3));
        Tensor mixed = nn.functional.scaled_dot_product_attention(grouped, keys.transpose(1, 2), values.transpose(1, 2), visible);
        return mixed.reshape(keys.size(0), 1, -1);
    }

    // One text's new queries, and the keys and values of all its tokens.
    private Tensor MixOne(Tensor queries, Tensor keys, Tensor values)
    {
        if (queries.size(1) == keys.size(1)) return mixFromStart(queries, keys, values);
        if (queries.size(1) > 1) return MixChunk(queries, keys, values);
        if (window is { } last && last < keys.size(1)) (keys, values) = (keys.narrow(1, -last, last), values.narrow(1, -last, last));
        return MixLast(queries, keys, values, visible: null);
    }

    // The last tokens' queries [1, t, h, d], and the keys and values of all tokens, to [1, t, h * d].
    private Tensor MixChunk(Tensor queries, Tensor keys, Tensor values)
    {
        long count = queries.size(1);
        long reach = window is { } last ? Math.Min(keys.size(1), count + last - 1) : keys.size(1);
        // The key heads pass as the batch, so that their query heads share the cache without a copy.
        Tensor grouped = queries.reshape(count, keys.size(2), -1, keys.size(3)).permute(1, 2, 0, 3);      // [kv, h / kv, t, d]
        // The queries and the keys end at the same token.
        Tensor visible = ones(count, reach, ScalarType.Bool, queries.device).tril(reach - count);
        if (window is { } size) visible = visible.triu(reach - count - size + 1);
        Tensor mixed = nn.functional.scaled_dot_product_attention(grouped, Share(keys), Share(values), visible);
        return mixed.permute(2, 0, 1, 3).reshape(1, count, -1);

        Tensor Share(Tensor cached) => cached.narrow(1, -reach, reach).permute(2, 0, 1, 3).expand(-1, grouped.size(1), -1, -1);
    }
}
