using Skein.Training.Kernels.Attention;
using Skein.Training.Kernels.Products;

namespace Skein.Workloads.Transformers;

/// <summary>
/// Multi-head attention (Vaswani et al. 2017, section 3.2): causal in a decoder, within each example of a packed row, and over all tokens
/// but padding in an encoder. The last two take <see cref="MaskedStates"/>. The number of heads follows from the projections' outputs, so
/// tensor parallelism can shard them.
/// </summary>
/// <remarks>
/// Queries, keys and values have separate layers, because LoRA and tensor parallelism address them by name, and a joint product saves
/// little.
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
    private readonly SlidingWindow? window;

    internal SelfAttention(GptConfiguration shape, RotaryPositions? rotary, SlidingWindow? window)
        : base(nameof(SelfAttention))
    {
        query = Gpt.Linear(shape, shape.Width, shape.Heads * shape.HeadWidth, shape.HasQueryBias);
        key = Gpt.Linear(shape, shape.Width, shape.KeyValueHeads * shape.HeadWidth, shape.HasQueryBias);
        value = Gpt.Linear(shape, shape.Width, shape.KeyValueHeads * shape.HeadWidth, shape.HasQueryBias);
        output = Gpt.ResidualLinear(shape, shape.Heads * shape.HeadWidth, shape.Width, shape.HasOutputBias);
        if (shape.NormalizesQueries) (queryNorm, keyNorm) = (Gpt.Norm(shape, shape.HeadWidth), Gpt.Norm(shape, shape.HeadWidth));
        dropout = nn.Dropout(shape.Dropout);
        cached = new CachedAttention(window?.Size, (q, k, v) => Operator.ApplyCausal(q, k, v, packed: null));
        (this.shape, this.rotary, this.window) = (shape, rotary, window);
        RegisterComponents();
    }

    private AttentionOperator Operator => new(window, training ? shape.AttentionDropout : 0, training);

    /// <inheritdoc/>
    public override Tensor forward(Tensor input) => Attend(input, texts: null, layer: 0);

    /// <summary>Does the same for tokens that follow those in the caches of some texts.</summary>
    internal Tensor Read(Tensor input, CachedTexts texts, int layer) => Attend(input, texts, layer);

    private Tensor Attend(Tensor input, CachedTexts? texts, int layer)
    {
        using var scope = NewDisposeScope();
        Tensor? visible = null;
        PackedExamples? packed = PackedExamples.Current;
        if (input.shape[2] > shape.Width)
        {
            (input, Tensor mask) = MaskedStates.Split(input);
            input = input.contiguous();
            if (shape.Encoder is null) packed = PackedExamples.Find(mask.squeeze(2), input.device);
            else visible = mask.gt(0).transpose(1, 2).unsqueeze(1);      // [n, 1, 1, t]
        }

        Tensor queries = SplitHeads(HalfLinear.CallSharing(query, ref input));      // [n, t, h, d]
        Tensor keys = SplitHeads(HalfLinear.CallSharing(key, ref input));
        Tensor values = SplitHeads(HalfLinear.Call(value, input));
        if (shape.NormalizesQueries) (queries, keys) = (queryNorm!.call(queries), keyNorm!.call(keys));
        Tensor? positions = packed?.Positions ?? texts?.Positions;
        int start = texts?.Longest ?? 0;
        int promptLength = texts?.LongestPrompt ?? 0;
        if (rotary is not null) (queries, keys) = rotary.Apply(queries, keys, start, positions, promptLength);
        if (shape.QueryScalar is { } scalar && scalar != shape.HeadWidth) queries *= Math.Sqrt(shape.HeadWidth / scalar);
        bool widens = HalfLinear.IsSlowFor(queries);
        if (widens) (queries, keys, values) = (queries.to(float32), keys.to(float32), values.to(float32));

        Tensor mixed = texts is not null ? cached.Mix(queries, keys, values, texts, layer)
            : visible is not null ? Operator.ApplyMasked(queries, keys, values, visible)
            : Operator.ApplyCausal(queries, keys, values, packed);
        if (widens) mixed = mixed.to(input.dtype);
        return dropout.call(HalfLinear.Call(output, mixed)).MoveToOuterDisposeScope();
    }

    private Tensor SplitHeads(Tensor projected) => projected.view(projected.shape[0], projected.shape[1], -1, shape.HeadWidth);
}
