using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.TensorParallelism;

/// <summary>
/// Megatron-LM's vocabulary-parallel cross-entropy (Shoeybi et al. 2019, section 3). Each of T ranks has the logits of its shard of the V
/// tokens. Instead of gathering the logits, the ranks all-reduce three numbers for each position: the maximum logit, the sum of the
/// exponentials, and the target's logit.
/// </summary>
internal sealed class ParallelCrossEntropy : autograd.SingleTensorFunction<ParallelCrossEntropy>
{
    /// <summary>The label of positions that do not count: PyTorch's default <c>ignore_index</c>.</summary>
    public const long Ignored = -100;

    /// <inheritdoc/>
    public override string Name => nameof(ParallelCrossEntropy);

    /// <summary>Computes the loss of n sequences of length t, or of n single positions.</summary>
    /// <param name="region">The communication among the tensor-parallel ranks.</param>
    /// <param name="logits">This rank's shard of the logits, [n, t, V / T] or [n, V / T].</param>
    /// <param name="labels">The target ids in the full vocabulary, [n, t] or [n].</param>
    /// <param name="vocabulary">The size of the full vocabulary, V.</param>
    /// <param name="average">Whether to return the mean instead of the sum.</param>
    /// <returns>
    /// The mean or sum over the positions whose label is not <see cref="Ignored"/>, and the number of those positions. The loss is the same
    /// on every rank. The mean of no positions is NaN.
    /// </returns>
    public static (Tensor Loss, long Count) Compute(
        ParallelRegion region, Tensor logits, Tensor labels, long vocabulary, bool average = true)
    {
        if (!labels.shape.AsSpan().SequenceEqual(logits.shape.AsSpan(0, (int)logits.dim() - 1)) || labels.dtype != ScalarType.Int64)
        {
            throw new ArgumentException(
                "cross-entropy needs one class index per position: expected labels of "
                + $"Int64[{string.Join(", ", logits.shape.SkipLast(1))}], not {labels.dtype}[{string.Join(", ", labels.shape)}]");
        }

        using Tensor counts = PinnedMemory.PreferHost(labels).ne(Ignored);
        long count = counts.sum().ToInt64();
        return (apply(logits, new Call(region, labels, vocabulary, logits.shape, average ? count : 1)), count);
    }

    /// <inheritdoc/>
    public override Tensor forward(autograd.AutogradContext ctx, params object[] vars)
    {
        var call = (Call)vars[1];
        TensorCollectives collectives = call.Region.Collectives;
        using DisposeScope scope = NewDisposeScope();
        Tensor logits = ((Tensor)vars[0]).flatten(0, -2);  // [positions, V / T]
        Tensor ignored = call.Labels.flatten().eq(Ignored);  // [positions]
        (Tensor labels, Tensor isOnOtherRank) = new VocabularyShard(collectives, call.Vocabulary).Locate(call.Labels.flatten(), Ignored);

        // Subtracting the maximum over the full vocabulary keeps the exponentials from overflowing.
        Tensor maxLogits = logits.amax(1);  // [positions]
        collectives.AllReduceInPlace(maxLogits, ReduceOperation.Max);
        Tensor shifted = logits - maxLogits.unsqueeze(1);

        // Only the rank that has a target contributes its logit. One all-reduce sums these and the softmax's denominators.
        Tensor targetLogits = shifted.gather(1, labels.unsqueeze(1)).squeeze(1).masked_fill_(isOnOtherRank, 0);
        Tensor exponentials = shifted.exp_();
        Tensor sums = stack([exponentials.sum(1), targetLogits]);  // [2, positions]
        collectives.AllReduceInPlace(sums);

        const int Denominator = 0, TargetLogit = 1;
        Tensor loss = (sums[Denominator].log() - sums[TargetLogit]).masked_fill(ignored, 0).sum() / call.Divisor;
        Tensor probabilities = exponentials.div_(sums[Denominator].unsqueeze(1));
        ctx.save_data(nameof(Call), call);
        ctx.save_for_backward(
            [.. new[] { probabilities, labels, isOnOtherRank, ignored }.Select(static tensor => tensor.MoveToOuterDisposeScope())]);
        return loss.MoveToOuterDisposeScope();
    }

    /// <inheritdoc/>
    public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
    {
        var call = (Call)ctx.get_data(nameof(Call));
        return [call.Region.RunBackward(grad_output, gradient => ComputeGradient(ctx, gradient, call), call.Shape), null!];
    }

    // The gradient of the local logits is (softmax - one-hot) / divisor, and zero at ignored positions.
    private static Tensor ComputeGradient(autograd.AutogradContext ctx, Tensor scale, Call call)
    {
        using DisposeScope scope = NewDisposeScope();
        List<Tensor> saved = ctx.get_saved_variables();
        (Tensor probabilities, Tensor labels, Tensor isOnOtherRank, Tensor ignored) = (saved[0], saved[1], saved[2], saved[3]);
        Tensor positionScale = (scale / call.Divisor).expand(labels.numel()).masked_fill(ignored, 0);  // [positions]
        Tensor gradient = probabilities * positionScale.unsqueeze(1);
        gradient.scatter_add_(1, labels.unsqueeze(1), positionScale.neg().masked_fill(isOnOtherRank, 0).unsqueeze(1));
        return gradient.view(call.Shape).MoveToOuterDisposeScope();
    }

    /// <summary>The arguments of one call, other than the logits. The forward pass saves them for the backward pass.</summary>
    private sealed record Call(ParallelRegion Region, Tensor Labels, long Vocabulary, long[] Shape, long Divisor);
}
