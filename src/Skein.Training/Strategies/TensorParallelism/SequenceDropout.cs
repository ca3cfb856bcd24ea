using static TorchSharp.torch;

namespace Skein.Training.Strategies.TensorParallelism;

/// <summary>
/// Dropout under sequence parallelism, on this rank's slice [batch, sequence / ranks, width]. Every rank draws the mask of the full
/// sequence. It therefore drops the same elements as a single process would, and the ranks' random generators stay in step.
/// </summary>
internal sealed class SequenceDropout(ParallelRegion region, double probability) : nn.Module<Tensor, Tensor>(nameof(SequenceDropout))
{
    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        if (!training || probability == 0) return input.alias();
        using var scope = NewDisposeScope();
        Tensor fullOnes = ones(input.shape[0], input.shape[1] * region.Collectives.WorldSize, input.shape[2], input.dtype, input.device);
        Tensor mask = nn.functional.dropout(fullOnes, probability, training: true);
        return (input * region.SliceSequence(mask, 1)).MoveToOuterDisposeScope();
    }
}
