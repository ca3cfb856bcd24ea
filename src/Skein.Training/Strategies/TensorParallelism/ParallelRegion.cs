using System.Runtime.InteropServices;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.TensorParallelism;

/// <summary>
/// The differentiable collectives at the edges of a tensor-parallel region, which is a run of layers whose weights are sharded. Each edge
/// is a pair of operations, one for the forward pass and one for the backward pass. They are f and g of Shoeybi et al. 2019 ("Megatron-LM",
/// section 3).
/// </summary>
/// <remarks>
/// With sequence parallelism, the activations between regions are sharded along the sequence, and the pairs are g and ḡ of Korthikanti et
/// al. 2022 ("Reducing activation recomputation", section 4.2.2).
/// <para>The ranks run the same model on the same samples, and autograd traverses equal graphs in the same order. So the ranks also call
/// the collectives of a backward pass in the same order.</para>
/// </remarks>
internal sealed class ParallelRegion(TensorCollectives collectives, BackwardFailure failure, bool sequenceParallel)
{
    /// <summary>The sequence dimension of activations, which are [batch, sequence, width].</summary>
    private const int SequenceDim = 1;

    private Tensor? lastGradient;

    public TensorCollectives Collectives => collectives;

    public bool SequenceParallel => sequenceParallel && collectives.WorldSize > 1;

    /// <summary>
    /// Prepares the input of column-parallel layers: the identity forward, and an all-reduce backward. With sequence parallelism, it is an
    /// all-gather of the sequence forward, and a reduce-scatter backward.
    /// </summary>
    public Tensor Enter(Tensor input)
    {
        if (collectives.WorldSize == 1) return input;
        if (!SequenceParallel)
        {
            return Conjugate.Apply(
                this, input, static (_, tensor) => tensor.alias(), static (region, gradient) => region.Collectives.AllReduce(gradient));
        }

        CheckActivation(input);
        return Conjugate.Apply(this, input, GatherSequence, ScatterSequence);
    }

    /// <summary>
    /// Sums the ranks' partial outputs: an all-reduce forward, and the identity backward. With sequence parallelism, it is a reduce-scatter
    /// of the sequence forward, and an all-gather backward.
    /// </summary>
    public Tensor Exit(Tensor partial)
    {
        if (collectives.WorldSize == 1) return partial;
        if (!SequenceParallel)
        {
            return Conjugate.Apply(
                this, partial, static (region, tensor) => region.Collectives.AllReduce(tensor), static (_, gradient) => gradient);
        }

        CheckActivation(partial);
        CheckLength(partial.shape[SequenceDim]);
        return Conjugate.Apply(this, partial, ScatterSequence, GatherSequence);
    }

    /// <summary>All-gathers an output along its last dimension, to the width <paramref name="features"/>.</summary>
    public Tensor GatherFeatures(Tensor shard, long features) => collectives.WorldSize == 1
        ? shard
        : Conjugate.Apply(this, shard,
            forward: (region, tensor) => region.Collectives.AllGather(tensor, -1, features),
            backward: static (region, gradient) => region.Collectives.Slice(gradient, -1).contiguous());

    /// <summary>Returns a view of this rank's slice of the sequence.</summary>
    /// <param name="full">A tensor that is the same on all ranks and needs no gradient, such as position ids or a dropout mask.</param>
    /// <param name="dimension">The tensor's sequence dimension.</param>
    public Tensor SliceSequence(Tensor full, long dimension)
    {
        CheckLength(full.shape[dimension]);
        return collectives.Slice(full, dimension);
    }

    /// <summary>
    /// Computes an input's gradient from the output's gradient, inside a backward pass. An exception there would end the process, so a
    /// failure is recorded for later, and the gradient is then zeros of the input's shape.
    /// </summary>
    public Tensor RunBackward(Tensor output, Func<Tensor, Tensor> compute, long[] shape)
    {
        Tensor? gradient = null;
        try
        {
            if (!failure.Run(() => gradient = compute(output))) gradient = zeros(shape, output.dtype, output.device);
        }
        catch (ExternalException error)
        {
            gradient = BackwardFailure.Abort(error);
        }

        // Autograd has its own reference to the previous gradient by now. A dispose scope would hold every gradient until the pass ends.
        lastGradient?.Dispose();
        if (!ReferenceEquals(gradient, output)) output.Dispose();
        return lastGradient = gradient!;
    }

    private static Tensor GatherSequence(ParallelRegion region, Tensor slice) =>
        region.Collectives.AllGather(slice, SequenceDim, slice.shape[SequenceDim] * region.Collectives.WorldSize);

    private static Tensor ScatterSequence(ParallelRegion region, Tensor full) => region.Collectives.ReduceScatter(full, SequenceDim);

    private static void CheckActivation(Tensor tensor)
    {
        if (tensor.dim() == 3) return;
        throw new ArgumentException(
            $"sequence parallelism splits dimension {SequenceDim} of activations shaped [batch, sequence, width], but got the shape "
            + $"[{string.Join(", ", tensor.shape)}]: turn it off for this model");
    }

    private void CheckLength(long positions)
    {
        if (positions % collectives.WorldSize == 0) return;
        throw new ArgumentException(
            $"the sequence length {positions} is not divisible by {collectives.WorldSize} ranks ({positions} = {collectives.WorldSize} * "
            + $"{positions / collectives.WorldSize} + {positions % collectives.WorldSize}): choose a length that is a multiple of "
            + $"{collectives.WorldSize}, or turn sequence parallelism off");
    }

    /// <summary>An autograd function that runs one given operation in the forward pass, and another in the backward pass.</summary>
    private sealed class Conjugate : autograd.SingleTensorFunction<Conjugate>
    {
        public override string Name => nameof(Conjugate);

        public static Tensor Apply(
            ParallelRegion region, Tensor input,
            Func<ParallelRegion, Tensor, Tensor> forward, Func<ParallelRegion, Tensor, Tensor> backward) =>
            apply(input, new Call(region, forward, backward, input.shape));

        public override Tensor forward(autograd.AutogradContext ctx, params object[] vars)
        {
            var call = (Call)vars[1];
            ctx.save_data(nameof(Call), call);
            return call.Forward(call.Region, (Tensor)vars[0]);
        }

        public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
        {
            var call = (Call)ctx.get_data(nameof(Call));
            return [call.Region.RunBackward(grad_output, Compute, call.Shape), null!];

            // A gradient penalty differentiates the backward pass itself, and then the two operations swap their roles.
            Tensor Compute(Tensor gradient) => DifferentiableCollectives.IsInGraph(gradient)
                ? Apply(call.Region, gradient, (region, tensor) => call.Backward(region, tensor).alias(), call.Forward)
                : call.Backward(call.Region, gradient);
        }

        private sealed record Call(
            ParallelRegion Region, Func<ParallelRegion, Tensor, Tensor> Forward, Func<ParallelRegion, Tensor, Tensor> Backward,
            long[] Shape);
    }
}
