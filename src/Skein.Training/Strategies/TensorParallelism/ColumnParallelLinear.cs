using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.TensorParallelism;

/// <summary>
/// Megatron-LM's column-parallel linear layer, whose output features are sharded over T ranks: Y_i = X A_i (Shoeybi et al. 2019, section
/// 3). It maps […, inputs] to […, outputs / T].
/// </summary>
/// <remarks>
/// The backward pass sums the input gradients over the ranks. With sequence parallelism, the layer keeps its gathered input for the
/// backward pass; Megatron-LM saves that memory by gathering it again.
/// </remarks>
internal sealed class ColumnParallelLinear : nn.Module<Tensor, Tensor>, IQuantizableLinear
{
    private readonly ParallelRegion region;
    private readonly Parameter weight;
    private readonly Parameter? bias;
    private readonly bool entersRegion;
    private readonly long? gatheredWidth;

    /// <param name="region">The communication among the tensor-parallel ranks.</param>
    /// <param name="weight">This rank's shard of the weight, [outputs / T, inputs].</param>
    /// <param name="bias">This rank's shard of the bias, [outputs / T].</param>
    /// <param name="entersRegion">
    /// Whether the layer calls <see cref="ParallelRegion.Enter"/> itself. False if a parent module does so once for several layers.
    /// </param>
    /// <param name="gatheredWidth">The width of the full output, to all-gather it; null to leave the output sharded.</param>
    internal ColumnParallelLinear(ParallelRegion region, Parameter weight, Parameter? bias, bool entersRegion, long? gatheredWidth)
        : base(nameof(ColumnParallelLinear))
    {
        this.region = region;
        this.weight = weight;
        this.bias = bias;
        this.entersRegion = entersRegion;
        this.gatheredWidth = gatheredWidth;
        RegisterComponents();
    }

    /// <inheritdoc/>
    public bool QuantizesWeight { get; set; }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        using var scope = NewDisposeScope();
        Tensor matrix = QuantizesWeight ? FakeQuantization.Weight(weight) : weight;
        Tensor output = nn.functional.linear(entersRegion ? region.Enter(input) : input, matrix, bias);
        if (gatheredWidth is { } features) output = region.GatherFeatures(output, features);
        return output.MoveToOuterDisposeScope();
    }
}
