using static TorchSharp.torch;

namespace Skein.Workloads.Language;

/// <summary>
/// Multi-head attention (Vaswani et al. 2017, section 3.2): causal in a decoder, and over all tokens but padding in an encoder, whose input
/// is <see cref="MaskedStates"/>. The number of heads follows from the projections' outputs, so tensor parallelism can shard them.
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
        if (shape.NormalizesQueries)
        {
            queryNorm = new RmsNorm(shape.HeadWidth, shape.NormEpsilon);
            keyNorm = new RmsNorm(shape.HeadWidth, shape.NormEpsilon);
        }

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
        Tensor? visible = null;
        if (shape.Encoder is not null)
        {
            (input, Tensor mask) = MaskedStates.Split(input);
            input = input.contiguous();
            visible = mask.gt(0).transpose(1, 2).unsqueeze(1);      // [n, 1, 1, t]
        }
        else if (window is { } length)
        {
            visible = WindowMask(start, start + input.shape[1], length, input.device);
        }

        Tensor queries = Heads(query.call(input));      // [n, t, h, d]
        Tensor keys = Heads(key.call(input));
        Tensor values = Heads(value.call(input));
        if (shape.NormalizesQueries) (queries, keys) = (queryNorm!.call(queries), keyNorm!.call(keys));
        if (rotary is not null) (queries, keys) = (rotary.Apply(queries, start), rotary.Apply(keys, start));
        (keys, values) = withEarlier(keys, values);

        (queries, keys, values) = (queries.transpose(1, 2), ForEachQueryHead(keys), ForEachQueryHead(values));
        // With a cache, the one new token attends to all.
        bool isCausal = visible is null && start == 0;
        // Without dropout LibTorch never holds the [t, t] weights (Dao et al. 2022, "FlashAttention"). is_casual means causal.
        Tensor mixed = training && isCausal && shape.AttentionDropout == 0 && CausalAttention.IsFasterFor(queries)
            ? CausalAttention.Apply(queries, keys, values)
            : nn.functional.scaled_dot_product_attention(
                queries, keys, values, visible, p: training ? shape.AttentionDropout : 0, is_casual: isCausal);
        return dropout.call(output.call(mixed.transpose(1, 2).flatten(2))).MoveToOuterDisposeScope();
    }

    // [end - start, end]: true where the key is the query's own token or one of the length - 1 before it.
    private static Tensor WindowMask(long start, long end, int length, Device device)
    {
        Tensor distance = arange(start, end, int64, device).unsqueeze(1) - arange(0, end, int64, device);
        return distance.ge(0).logical_and(distance.lt(length));
    }

    private Tensor Heads(Tensor projected) => projected.view(projected.shape[0], projected.shape[1], -1, shape.HeadWidth);

    // [n, t, key-value heads, d] to [n, heads, t, d].
    private Tensor ForEachQueryHead(Tensor heads)
    {
        int group = shape.Heads / shape.KeyValueHeads;
        heads = heads.transpose(1, 2);
        return group == 1 ? heads : heads.unsqueeze(2).expand(-1, -1, group, -1, -1).flatten(1, 2);
    }
}
