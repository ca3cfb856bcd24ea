using Skein.Training;
using static TorchSharp.torch;

namespace Skein.Workloads.Language;

/// <summary>
/// Multi-head attention (Vaswani et al. 2017, section 3.2): causal in a decoder, within each example of a packed row, and over all tokens
/// but padding in an encoder. The last two take <see cref="MaskedStates"/>. The number of heads follows from the projections' outputs, so
/// tensor parallelism can shard them.
/// </summary>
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
        Tensor? visible = null, packed = null;
        if (input.shape[2] > shape.Width)
        {
            (input, Tensor mask) = MaskedStates.Split(input);
            input = input.contiguous();
            if (shape.Encoder is null) packed = PositionsIn(mask.squeeze(2));
            else visible = mask.gt(0).transpose(1, 2).unsqueeze(1);      // [n, 1, 1, t]
        }

        long end = start + input.shape[1];
        if (packed is not null || window < end) visible = CausalMask(start, end, packed, input.device);

        Tensor queries = Heads(query, input), keys = Heads(key, input), values = Heads(value, input);      // [n, t, h, d]
        if (shape.NormalizesQueries) (queries, keys) = (queryNorm!.call(queries), keyNorm!.call(keys));
        if (rotary is not null) (queries, keys) = (rotary.Apply(queries, start, packed), rotary.Apply(keys, start, packed));
        if (shape.QueryScalar is { } scalar && scalar != shape.HeadWidth) queries *= Math.Sqrt(shape.HeadWidth / scalar);
        (keys, values) = withEarlier(keys, values);
        bool widens = HalfLinear.IsSlowFor(queries);
        if (widens) (queries, keys, values) = (queries.to(float32), keys.to(float32), values.to(float32));

        (queries, keys, values) = (queries.transpose(1, 2), ForEachQueryHead(keys), ForEachQueryHead(values));
        // With a cache, the one new token attends to all.
        bool isCausal = visible is null && start == 0;
        // Without dropout LibTorch never holds the [t, t] weights (Dao et al. 2022, "FlashAttention"). is_casual means causal.
        Tensor mixed = training && isCausal && shape.AttentionDropout == 0 && CausalAttention.IsFasterFor(queries)
            ? CausalAttention.Apply(queries, keys, values)
            : nn.functional.scaled_dot_product_attention(
                queries, keys, values, visible, p: training ? shape.AttentionDropout : 0, is_casual: isCausal);
        if (widens) mixed = mixed.to(input.dtype);
        return dropout.call(HalfLinear.Call(output, mixed.transpose(1, 2).flatten(2))).MoveToOuterDisposeScope();
    }

    // From 1 at the first token of each example, [n, t], to each token's position in its example.
    private static Tensor PositionsIn(Tensor starts)
    {
        Tensor places = arange(0, starts.shape[1], int64, starts.device);
        return places - (places * starts.gt(0)).cummax(1).values;
    }

    // [end - start, end], or [n, 1, t, t] if packed: true where the key is the query's token or before it, in its window and example.
    private Tensor CausalMask(long start, long end, Tensor? packed, Device device)
    {
        Tensor distance = arange(start, end, int64, device).unsqueeze(1) - arange(0, end, int64, device), visible = distance.ge(0);
        if (window is { } length) visible = visible.logical_and(distance.lt(length));
        return packed is null ? visible : visible.logical_and(distance.le(packed.unsqueeze(2))).unsqueeze(1);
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
