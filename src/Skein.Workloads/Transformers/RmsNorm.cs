using Skein.Training;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Workloads.Language;

/// <summary>
/// x / √(mean(x²) + ε) · weight over the last dimension, in float32 whatever the input's type (Zhang and Sennrich 2019, "Root mean square
/// layer normalization", equation 4).
/// </summary>
internal sealed class RmsNorm : nn.Module<Tensor, Tensor>
{
    private readonly Parameter weight;
    private readonly double epsilon;

    internal RmsNorm(int width, double epsilon = 1e-5)
        : base(nameof(RmsNorm))
    {
        this.epsilon = epsilon;
        weight = nn.Parameter(ones(width));
        RegisterComponents();
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        using var scope = NewDisposeScope();
        if (training && FusedRmsNorm.Supports(input, weight)) return FusedRmsNorm.Apply(input, weight, epsilon).MoveToOuterDisposeScope();
        Tensor single = input.to(float32);
        Tensor scale = single.square().mean([-1], keepdim: true).add(epsilon).rsqrt();
        return (single * scale * weight).to(input.dtype).MoveToOuterDisposeScope();
    }
}
