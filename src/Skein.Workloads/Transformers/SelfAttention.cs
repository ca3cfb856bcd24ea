using Skein.Training;
using static TorchSharp.torch;

namespace Skein.Workloads.Language;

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
    public override Tensor forward(Tensor input) => Attend(input, 0, static (keys, values) => (keys, values));

    /// <summary>Does the same for tokens that follow those in the cache: one of them, unless it is empty.</summary>
    internal Tensor Read(Tensor input, KeyValueCache cache, int layer) =>
        Attend(input, cache.Length, (keys, values) => cache.Add(layer, keys, values));

    private Tensor Attend(Tensor input, int start, Func<Tensor, Tensor, (Tensor Keys, Tensor Values)> withEarlier)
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
        Tensor? positions = packed?.Positions;
        if (rotary is not null) (queries, keys) = (rotary.Apply(queries, start, positions), rotary.Apply(keys, start, positions));
        if (shape.QueryScalar is { } scalar && scalar != shape.HeadWidth) queries *= Math.Sqrt(shape.HeadWidth / scalar);
        (keys, values) = withEarlier(keys, values);
        bool widens = HalfLinear.IsSlowFor(queries);
        if (widens) (queries, keys, values) = (queries.to(float32), keys.to(float32), values.to(float32));

        Tensor mixed = packed is null
            ? Mix(queries, keys, values, start, visible)
            : packed.Attend(queries, keys, values, (q, k, v) => Mix(q, k, v, 0, null));
        if (widens) mixed = mixed.to(input.dtype);
        return dropout.call(HalfLinear.Call(output, mixed)).MoveToOuterDisposeScope();
    }

    // Queries [n, t, h, d] from the position start on, and all keys and values so far, to [n, t, h * d].
    private Tensor Mix(Tensor queries, Tensor keys, Tensor values, int start, Tensor? visible)
    {
        long end = start + queries.shape[1];
        if (window < end) visible = WindowMask(start, end, queries.device);
        (queries, keys, values) = (queries.transpose(1, 2), ForEachQueryHead(keys), ForEachQueryHead(values));
        // With a cache, the one new token attends to all.
        bool isCausal = visible is null && start == 0;
        // Without dropout LibTorch never holds the [t, t] weights (Dao et al. 2022, "FlashAttention"). is_casual means causal.
        Tensor mixed = training && isCausal && shape.AttentionDropout == 0 && CausalAttention.IsFasterFor(queries)
            ? CausalAttention.Apply(queries, keys, values)
            : nn.functional.scaled_dot_product_attention(
                queries, keys, values, visible, p: training ? shape.AttentionDropout : 0, is_casual: isCausal);
        return mixed.transpose(1, 2).flatten(2);
    }

    // [end - start, end]: true where the key is the query's token or before it, in its window.
    private Tensor WindowMask(long start, long end, Device device)
    {
        Tensor distance = arange(start, end, int64, device).unsqueeze(1) - arange(0, end, int64, device);
        return distance.ge(0).logical_and(distance.lt(window!.Value));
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
