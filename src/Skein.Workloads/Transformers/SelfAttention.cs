using Skein.Training.Models;

namespace Skein.Workloads.Transformers;

/// <summary>
/// Multi-head attention (Vaswani et al. 2017, section 3.2): causal in a decoder, within each example of a packed row, and over all tokens
/// but padding in an encoder. The last two take <see cref="MaskedStates"/>. The number of heads follows from the projections' outputs, so
/// tensor parallelism can shard them.
/// </summary>
/// <remarks>
/// Queries, keys and values have separate layers, because LoRA and tensor parallelism address them by name, and a joint product saves
/// little. In training, rotary embeddings are one complex multiplication.
/// </remarks>
internal sealed class SelfAttention : nn.Module<Tensor, Tensor>
{
    private readonly nn.Module<Tensor, Tensor> query;
    private readonly nn.Module<Tensor, Tensor> key;
    private readonly nn.Module<Tensor, Tensor> value;
    private readonly nn.Module<Tensor, Tensor> output;
    private readonly nn.Module<Tensor, Tensor>? queryNorm;
    private readonly nn.Module<Tensor, Tensor>? keyNorm;
    private readonly nn.Module<Tensor, Tensor> dropout;
    private readonly RotaryPositions? rotary;
    private readonly GptConfiguration shape;
    private readonly int? window;

    internal SelfAttention(GptConfiguration shape, RotaryPositions? rotary, int? window)
        : base(nameof(SelfAttention))
    {
        query = Gpt.Linear(shape, shape.Width, shape.Heads * shape.HeadWidth, shape.HasQueryBias);
        key = Gpt.Linear(shape, shape.Width, shape.KeyValueHeads * shape.HeadWidth, shape.HasQueryBias);
        value = Gpt.Linear(shape, shape.Width, shape.KeyValueHeads * shape.HeadWidth, shape.HasQueryBias);
        output = Gpt.ResidualLinear(shape, shape.Heads * shape.HeadWidth, shape.Width, shape.HasOutputBias);
        if (shape.NormalizesQueries) (queryNorm, keyNorm) = (Gpt.Norm(shape, shape.HeadWidth), Gpt.Norm(shape, shape.HeadWidth));
        dropout = nn.Dropout(shape.Dropout);
        (this.shape, this.rotary, this.window) = (shape, rotary, window);
        RegisterComponents();
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input) => Attend(input, texts: null, layer: 0);

    /// <summary>Does the same for tokens that follow those in the caches of some texts.</summary>
    internal Tensor Read(Tensor input, CachedTexts texts, int layer) => Attend(input, texts, layer);

    private Tensor Attend(Tensor input, CachedTexts? texts, int layer)
    {
        using var scope = NewDisposeScope();
        (Tensor? visible, PackedExamples? packed) = (null, null);
        if (input.shape[2] > shape.Width)
        {
            (input, Tensor mask) = MaskedStates.Split(input);
            input = input.contiguous();
            if (shape.Encoder is null) packed = PackedExamples.Of(mask.detach().squeeze(2));
            else visible = mask.gt(0).transpose(1, 2).unsqueeze(1);      // [n, 1, 1, t]
        }

        Tensor queries = Heads(query, input), keys = Heads(key, input), values = Heads(value, input);      // [n, t, h, d]
        if (shape.NormalizesQueries) (queries, keys) = (queryNorm!.call(queries), keyNorm!.call(keys));
        Tensor? positions = packed?.Positions ?? texts?.Positions;
        int start = texts?.Longest ?? 0;
        int promptLength = texts?.LongestPrompt ?? 0;
        queries = rotary?.Apply(queries, start, positions, promptLength) ?? queries;
        keys = rotary?.Apply(keys, start, positions, promptLength) ?? keys;
        if (shape.QueryScalar is { } scalar && scalar != shape.HeadWidth) queries *= Math.Sqrt(shape.HeadWidth / scalar);
        bool widens = HalfLinear.IsSlowFor(queries);
        if (widens) (queries, keys, values) = (queries.to(float32), keys.to(float32), values.to(float32));

        Tensor mixed = texts is not null ? MixCached(queries, keys, values, texts, layer)
            : packed is not null ? packed.Attend(queries, keys, values, (q, k, v) => Mix(q, k, v, null))
            : Mix(queries, keys, values, visible);
        if (widens) mixed = mixed.to(input.dtype);
        return dropout.call(HalfLinear.Call(output, mixed)).MoveToOuterDisposeScope();
    }

    // Each text attends to its own cache, so none is padded, and none depends on the lengths of the others.
    private Tensor MixCached(Tensor queries, Tensor keys, Tensor values, CachedTexts texts, int layer)
    {
        var mixed = new Tensor[texts.Caches.Count];
        foreach ((int text, KeyValueCache cache) in texts.Caches.Index())
        {
            (Tensor allKeys, Tensor allValues) = cache.Add(layer, keys.narrow(0, text, 1), values.narrow(0, text, 1));
            Tensor own = queries.narrow(0, text, 1);
            if (cache.Length == 0) mixed[text] = Mix(own, allKeys, allValues, null);
            else mixed[text] = own.size(1) == 1 ? MixLast(own, allKeys, allValues) : MixChunk(own, allKeys, allValues);
        }

        return cat(mixed, 0);
    }

    // The last token's queries [1, 1, h, d], and the keys and values of all tokens, to [1, 1, h * d].
    private Tensor MixLast(Tensor queries, Tensor keys, Tensor values)
    {
        if (window is { } last && last < keys.shape[1]) (keys, values) = (keys.narrow(1, -last, last), values.narrow(1, -last, last));
        // The heads that share a key head pass as its sequence of queries, which saves repeating the cache for each of them.
        Tensor grouped = queries.reshape(1, keys.shape[2], -1, shape.HeadWidth);
        return nn.functional.scaled_dot_product_attention(grouped, keys.transpose(1, 2), values.transpose(1, 2)).reshape(1, 1, -1);
    }

    // The last tokens' queries [1, t, h, d], and the keys and values of all tokens, to [1, t, h * d].
    private Tensor MixChunk(Tensor queries, Tensor keys, Tensor values)
    {
        long count = queries.size(1);
        long reach = window is { } last ? Math.Min(keys.size(1), count + last - 1) : keys.size(1);
        // The key heads pass as the batch, so that their query heads share the cache without a copy.
        Tensor grouped = queries.reshape(count, keys.size(2), -1, shape.HeadWidth).permute(1, 2, 0, 3);      // [kv, h / kv, t, d]
        Tensor visible = CreateMask(count, reach, queries.device);
        Tensor mixed = nn.functional.scaled_dot_product_attention(grouped, Share(keys), Share(values), visible);
        return mixed.permute(2, 0, 1, 3).reshape(1, count, -1);

        Tensor Share(Tensor cached) => cached.narrow(1, -reach, reach).permute(2, 0, 1, 3).expand(-1, grouped.size(1), -1, -1);
    }

    // Queries [n, t, h, d], and the keys and values of the same tokens, to [n, t, h * d].
    private Tensor Mix(Tensor queries, Tensor keys, Tensor values, Tensor? visible)
    {
        long length = queries.shape[1];
        if (window < length) visible = CreateMask(length, length, queries.device);
        (queries, keys, values) = (queries.transpose(1, 2), ForEachQueryHead(keys), ForEachQueryHead(values));
        bool isCausal = visible is null;
        // Without dropout LibTorch never holds the [t, t] weights (Dao et al. 2022, "FlashAttention"). is_casual means causal.
        Tensor mixed = training && isCausal && shape.AttentionDropout == 0 && CausalAttention.IsFasterFor(queries)
            ? CausalAttention.Apply(queries, keys, values)
            : nn.functional.scaled_dot_product_attention(
                queries, keys, values, visible, p: training ? shape.AttentionDropout : 0, is_casual: isCausal);
        return mixed.transpose(1, 2).flatten(2);
    }

    // [queries, keys], which end at the same token: true where the key is the query's token or before it, in its window.
    private Tensor CreateMask(long queries, long keys, Device device)
    {
        Tensor causal = ones(queries, keys, ScalarType.Bool, device).tril(keys - queries);
        return window is { } last ? causal.triu(keys - queries - last + 1) : causal;
    }

    private Tensor Heads(nn.Module<Tensor, Tensor> projection, Tensor input)
    {
        Tensor projected = HalfLinear.Call(projection, input);
        return projected.view(projected.shape[0], projected.shape[1], -1, shape.HeadWidth);
    }

    // [n, t, key-value heads, d] to [n, heads, t, d].
    private Tensor ForEachQueryHead(Tensor heads)
    {
        int group = shape.Heads / shape.KeyValueHeads;
        heads = heads.transpose(1, 2);
        return group == 1 ? heads : heads.unsqueeze(2).expand(-1, -1, group, -1, -1).flatten(1, 2);
    }
}
