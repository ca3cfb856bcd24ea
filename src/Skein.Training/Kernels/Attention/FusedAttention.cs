using System.Numerics;
using Skein.Training.Kernels.Cpu;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Attention;

/// <summary>
/// Causal attention in blocks of queries. A block meets only the keys up to its end, so most masked weights are neither computed nor
/// stored.
/// </summary>
internal sealed unsafe class FusedAttention : FusedOperator
{
    private const int Block = 64, SavedInputs = 3;

    private static readonly FusedAttention Instance = new();

    public static bool Suits(Tensor queries) =>
        (Accepts(queries) || AcceptsMixed(queries)) && queries.size(2) > Block && queries.size(2) % Vector<float>.Count == 0;

    /// <summary>Computes softmax(q kᵀ / √d + mask) v. All tensors are [n, heads, t, d], and the result has the values' type.</summary>
    public static Tensor Apply(Tensor queries, Tensor keys, Tensor values)
    {
        if (!Autocast.IsOn) return Instance.Run(queries, keys, values);
        using DisposeScope scope = NewDisposeScope();
        return Instance.Run(queries.to(float32), keys.to(float32), values.to(float32)).to(values.dtype).MoveToOuterDisposeScope();
    }

    protected override Tensor Forward(Tensor[] inputs, List<Tensor> saved)
    {
        Tensor queries = inputs[0].flatten(0, 1);                                               // [n × heads, t, d]
        Tensor keys = inputs[1].flatten(0, 1);
        Tensor values = inputs[2].flatten(0, 1);
        saved.AddRange(queries, keys, values);
        Tensor keyColumns = Transpose(keys);
        Tensor output = AllocateByToken(inputs[0].shape);
        for (long first = 0; first < queries.size(1); first += Block)
        {
            using DisposeScope scope = NewDisposeScope();
            long count = Math.Min(Block, queries.size(1) - first);
            long end = first + count;
            Tensor weights = queries.narrow(1, first, count).bmm(keyColumns.narrow(2, 0, end));  // [n × heads, count, end]
            ApplyMaskedSoftmax(weights, ComputeScale(queries));
            WriteBlock(output, first, weights.bmm(values.narrow(1, 0, end)));
            saved.Add(weights.MoveToOuterDisposeScope());
        }

        return output;
    }

    protected override Tensor[] Backward(Tensor gradient, List<Tensor> saved)
    {
        Tensor queries = saved[0];
        Tensor keys = saved[1];
        Tensor valueColumns = Transpose(saved[2]);
        Tensor ofOutput = gradient.flatten(0, 1);
        Tensor ofQueries = AllocateByToken(gradient.shape);
        Tensor ofKeys = zeros(keys.shape, float32, CPU);
        Tensor ofValues = zeros_like(ofKeys);
        float scale = ComputeScale(queries);
        foreach (Tensor weights in saved.Skip(SavedInputs))
        {
            using DisposeScope scope = NewDisposeScope();
            long count = weights.size(1);
            long end = weights.size(2);
            long first = end - count;
            Tensor ofBlock = ofOutput.narrow(1, first, count);
            ofValues.narrow(1, 0, end).add_(weights.transpose(1, 2).bmm(ofBlock));

            Tensor ofScores = ofBlock.bmm(valueColumns.narrow(2, 0, end));
            FloatRows rows = new(ofScores), probabilities = new(weights);
            rows.ForEach(row => SoftmaxKernel.BackpropagateRow(rows[row], probabilities[row], rows.Width, scale));
            WriteBlock(ofQueries, first, ofScores.bmm(keys.narrow(1, 0, end)));
            ofKeys.narrow(1, 0, end).add_(ofScores.transpose(1, 2).bmm(queries.narrow(1, first, count)));
        }

        return [ofQueries, ofKeys.view(gradient.shape), ofValues.view(gradient.shape)];
    }

    private static float ComputeScale(Tensor queries) => 1 / MathF.Sqrt(queries.size(-1));

    // MKL's small products are much slower when the right factor is a transposed view.
    private static Tensor Transpose(Tensor matrices) => matrices.transpose(1, 2).contiguous();

    // [n, heads, t, d], laid out as the projections need it.
    private static Tensor AllocateByToken(long[] shape) => empty([shape[0], shape[2], shape[1], shape[3]], float32, CPU).transpose(1, 2);

    private static void WriteBlock(Tensor target, long first, Tensor block) =>
        target.narrow(2, first, block.size(1)).copy_(block.unflatten(0, target.size(0), target.size(1)));

    // The queries and the keys of the scores [n, queries, keys] end at the same token.
    private static void ApplyMaskedSoftmax(Tensor scores, float scale)
    {
        var rows = new FloatRows(scores);
        long queries = scores.size(1);
        rows.ForEach(row =>
        {
            int hidden = (int)(queries - 1 - (row % queries));
            int skipped = hidden - (hidden % Vector<float>.Count);
            var values = new Span<float>(rows[row], rows.Width);
            values[^hidden..^skipped].Fill(float.NegativeInfinity);
            values[^skipped..].Clear();
            SoftmaxKernel.ApplyToRow(rows[row], rows.Width - skipped, scale);
        });
    }
}
