using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Attention;

/// <summary>
/// softmax(q kᵀ / √d) v over the tokens of a pass. The queries are [n, t, heads, d], the keys and values [n, t, key heads, d], and the
/// result is [n, t, heads × d]. Without dropout, no version holds the [t, t] weights of a long sequence (Dao et al. 2022,
/// "FlashAttention").
/// </summary>
/// <param name="Window">Limits causal attention to the latest tokens; or null.</param>
/// <param name="Dropout">The dropout rate of the weights; 0 outside training.</param>
/// <param name="IsTraining">Whether the model trains, so that the CPU may use operators that a tracer does not know.</param>
internal readonly record struct AttentionOperator(SlidingWindow? Window, double Dropout, bool IsTraining)
{
    /// <summary>Lets each token attend to itself and the earlier ones of its row, or of its example if the rows are packed.</summary>
    public Tensor ApplyCausal(Tensor queries, Tensor keys, Tensor values, PackedExamples? packed)
    {
        if (Dropout == 0 && FlashAttention.Suits(queries, keys, values))
        {
            return FlashAttention.Apply(queries, keys, values, Window?.Size, packed);
        }

        return ApplyComposed(queries, keys, values, packed);
    }

    /// <summary>The reference of <see cref="ApplyCausal"/>.</summary>
    public Tensor ApplyComposed(Tensor queries, Tensor keys, Tensor values, PackedExamples? packed) =>
        packed is null ? AttendInRows(queries, keys, values) : packed.Attend(queries, keys, values, AttendInRows);

    /// <summary>
    /// Lets each token attend to the keys that a mask shows, which broadcasts to [n, heads, t, t]; null for a causal one.
    /// </summary>
    public Tensor ApplyMasked(Tensor queries, Tensor keys, Tensor values, Tensor? visible)
    {
        long group = queries.size(2) / keys.size(2);
        queries = queries.transpose(1, 2);
        keys = RepeatHeads(keys, group);
        values = RepeatHeads(values, group);
        bool isCausal = visible is null;
        // is_casual means causal.
        Tensor mixed = IsTraining && isCausal && Dropout == 0 && CausalAttention.IsFasterFor(queries)
            ? CausalAttention.Apply(queries, keys, values)
            : nn.functional.scaled_dot_product_attention(queries, keys, values, visible, p: Dropout, is_casual: isCausal);
        return mixed.transpose(1, 2).flatten(2);
    }

    // [n, t, key heads, d] to [n, heads, t, d].
    private static Tensor RepeatHeads(Tensor heads, long group)
    {
        heads = heads.transpose(1, 2);
        return group == 1 ? heads : heads.unsqueeze(2).expand(-1, -1, group, -1, -1).flatten(1, 2);
    }

    private Tensor AttendInRows(Tensor queries, Tensor keys, Tensor values)
    {
        if (Window is null) return ApplyMasked(queries, keys, values, visible: null);
        using DisposeScope scope = NewDisposeScope();
        return Window.Attend(queries, keys, values, ApplyMasked).MoveToOuterDisposeScope();
    }
}
