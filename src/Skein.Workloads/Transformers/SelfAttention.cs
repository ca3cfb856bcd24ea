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
    private readonly CachedAttention cached;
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
        cached = new CachedAttention(window, (q, k, v) => Mix(q, k, v, null));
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

        Tensor mixed = texts is not null ? cached.Mix(queries, keys, values, texts, layer)
            : packed is not null ? packed.Attend(queries, keys, values, (q, k, v) => Mix(q, k, v, null))
            : Mix(queries, keys, values, visible);
        if (widens) mixed = mixed.to(input.dtype);
        return dropout.call(HalfLinear.Call(output, mixed)).MoveToOuterDisposeScope();
    }

    // Queries [n, t, h, d], and the keys and values of the same tokens, to [n, t, h * d].
    private Tensor Mix(Tensor queries, Tensor keys, Tensor values, Tensor? visible)
    {
        long length = queries.shape[1];
        if (window < length) visible = CausalMask.Create(length, length, window, queries.device);
        (queries, keys, values) = (queries.transpose(1, 2), ForEachQueryHead(keys), ForEachQueryHead(values));
        bool isCausal = visible is null;
        // Without dropout LibTorch never holds the [t, t] weights (Dao et al. 2022, "FlashAttention"). is_casual means causal.
        Tensor mixed = training && isCausal && shape.AttentionDropout == 0 && CausalAttention.IsFasterFor(queries)
            ? CausalAttention.Apply(queries, keys, values)
            : nn.functional.scaled_dot_product_attention(
                queries, keys, values, visible, p: training ? shape.AttentionDropout : 0, is_casual: isCausal);
        return mixed.transpose(1, 2).flatten(2);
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
