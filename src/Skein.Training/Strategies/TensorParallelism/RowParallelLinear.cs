using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.TensorParallelism;

/// <summary>
/// Megatron-LM's row-parallel linear layer, whose input features are sharded over T ranks: Y = Σ X_i A_i (Shoeybi et al. 2019, section 3).
/// It maps […, inputs / T] to […, outputs], with an all-reduce for the sum.
/// </summary>
internal sealed class RowParallelLinear : nn.Module<Tensor, Tensor>, IQuantizableLinear
{
    private readonly ParallelRegion region;
    private readonly Parameter weight;
    private readonly Parameter? bias;

    /// <param name="region">The communication among the tensor-parallel ranks.</param>
    /// <param name="weight">This rank's shard of the weight, [outputs, inputs / T].</param>
    /// <param name="bias">The full bias, [outputs], which is added after the all-reduce.</param>
    internal RowParallelLinear(ParallelRegion region, Parameter weight, Parameter? bias)
        : base(nameof(RowParallelLinear))
    {
        this.region = region;
        this.weight = weight;
        this.bias = bias;
        RegisterComponents();
    }

    /// <inheritdoc/>
    public bool QuantizesWeight { get; set; }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        using var scope = NewDisposeScope();
        // A row's quantization scale depends on its largest magnitude, and each rank has only a part of the row.
        Tensor matrix = QuantizesWeight
            ? FakeQuantization.Weight(weight, maxima => region.Collectives.AllReduceInPlace(maxima, ReduceOperation.Max))
            : weight;
        Tensor output = region.Exit(nn.functional.linear(input, matrix));
        return (bias is null ? output : output + bias).MoveToOuterDisposeScope();
    }
}
