using static TorchSharp.torch;

namespace Skein.Training.Strategies;

/// <summary>
/// Applies the statistics of one call of <see cref="GlobalBatchNorm"/>, as a factor and a term for each channel. This operator computes
/// those two, and its backward pass (Ioffe and Szegedy 2015) needs one all-reduce and one pass over the activations.
/// </summary>
/// <remarks>
/// LibTorch's own kernel applies them, because TorchSharp would keep a second tensor of the size of an operator's output.
/// </remarks>
/// <param name="statistics">The statistics of the global batch, which must be alive during <see cref="Apply"/>.</param>
/// <param name="sumOverRanks">The all-reduce of the backward pass; differentiable if gradients are enabled.</param>
internal sealed class GlobalNormalization(GlobalNormalization.Statistics statistics, Func<Tensor, Tensor> sumOverRanks) : FusedOperator
{
    private bool needsInputGradient;

    protected override bool HasSecondDerivative => true;

    /// <summary>Returns all dimensions of [rows, channels, ...] but that of the channels.</summary>
    public static long[] ListReducedDims(Tensor rows) => [0, .. Enumerable.Range(2, (int)rows.dim() - 2).Select(static dim => (long)dim)];

    /// <summary>Returns a view of [channels] that broadcasts to [rows, channels, ...].</summary>
    public static Tensor ViewAsChannels(Tensor vector, Tensor rows) => vector.view([1, -1, .. Enumerable.Repeat(1L, (int)rows.dim() - 2)]);

    /// <summary>
    /// Returns (deviations + offset) · inverse deviation · weight + bias. All tensors are float32. The last backward pass empties
    /// <paramref name="deviations"/>.
    /// </summary>
    public Tensor Apply(Tensor deviations, Tensor weight, Tensor bias)
    {
        needsInputGradient = deviations.requires_grad;
        Tensor[] factorAndTerm = Run(deviations, weight, bias).unbind();
        return MultiplyAdd(deviations, factorAndTerm[0], factorAndTerm[1]);
    }

    protected override Tensor Forward(Tensor[] inputs, List<Tensor> saved)
    {
        (Tensor deviations, Tensor weight, Tensor bias) = (inputs[0], inputs[1], inputs[2]);
        saved.AddRange([deviations, weight, statistics.Offset, statistics.InverseDeviation, statistics.RowShare]);
        Tensor factor = statistics.InverseDeviation * weight;
        return stack([factor, bias + (statistics.Offset * factor)]);   // [2, channels]
    }

    protected override Tensor[] Backward(Tensor gradient, List<Tensor> saved)
    {
        (Tensor deviations, Tensor weight) = (saved[0], saved[1]);
        var restored = new Statistics(saved[2], saved[3], saved[4]);
        if (is_grad_enabled() && needsInputGradient) restored = MakeDifferentiable(restored, deviations);

        Tensor ofBias = gradient[1];
        Tensor ofWeight = (gradient[0] + (restored.Offset * ofBias)) * restored.InverseDeviation;
        Tensor localSums = stack([ofBias, ofWeight]) * weight;
        Tensor? ofDeviations = needsInputGradient ? DifferentiateStatistics(restored, deviations, localSums) : null;

        // TorchSharp keeps saved tensors for as long as the program holds the loss.
        if (!is_grad_enabled() && !BackwardThread.RetainsGraph) deviations.set_(empty(0, float32, deviations.device));
        return [ofDeviations!, ofWeight, ofBias];
    }

    // Batch norm in evaluation mode is LibTorch's only vectorized kernel with both a factor and a term for each channel.
    private static Tensor MultiplyAdd(Tensor rows, Tensor factor, Tensor term)
    {
        Tensor zero = zeros_like(factor);
        return nn.functional.batch_norm(rows, zero, zero, factor, term, training: false, momentum: 0, eps: 1);
    }

    /// <summary>Returns the gradient through the mean and the variance, by which each input affects all ranks. Collective.</summary>
    /// <param name="values">The statistics.</param>
    /// <param name="deviations">The input.</param>
    /// <param name="localSums">This rank's Σg and Σg·x̂, where g is the gradient of the normalized input x̂: [2, channels].</param>
    private Tensor DifferentiateStatistics(Statistics values, Tensor deviations, Tensor localSums)
    {
        Tensor sums = sumOverRanks(localSums);
        Tensor means = sums * (values.RowShare * values.InverseDeviation);
        Tensor slope = -(means[1] * values.InverseDeviation);
        return MultiplyAdd(deviations, slope, (values.Offset * slope) - means[0]);
    }

    /// <summary>Returns the same statistics as a function of the deviations, for <c>create_graph</c>. Collective.</summary>
    private Statistics MakeDifferentiable(Statistics values, Tensor deviations)
    {
        long[] dims = ListReducedDims(deviations);
        Tensor centred = deviations + ViewAsChannels(values.Offset, deviations);
        Tensor sums = sumOverRanks(stack([centred.sum(dims), centred.square().sum(dims)]));              // [2, channels]
        // These are zero, but have the derivatives of the mean and of the mean square.
        Tensor changes = (sums - sums.detach()) * values.RowShare;
        Tensor variance = values.InverseDeviation.pow(-2) + changes[1] - changes[0].square();
        return values with { Offset = values.Offset - changes[0], InverseDeviation = variance.rsqrt() };
    }

    /// <summary>The statistics of the global batch, in float32.</summary>
    /// <param name="Offset">For each channel, the centre of this rank's deviations minus the mean.</param>
    /// <param name="InverseDeviation">For each channel, 1 / √(variance + ε).</param>
    /// <param name="RowShare">One value's share in its channel's statistics; 0 if the running statistics stand in.</param>
    internal readonly record struct Statistics(Tensor Offset, Tensor InverseDeviation, Tensor RowShare);
}
