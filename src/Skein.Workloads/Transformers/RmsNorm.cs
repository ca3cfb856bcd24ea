using Skein.Training.LibTorch;
using Skein.Training.Models;
using Skein.Training.Models.Fused;
using TorchSharp.Modules;

namespace Skein.Workloads.Transformers;

/// <summary>
/// x / √(mean(x²) + ε) · weight over the last dimension, in float32 whatever the input's type (Zhang and Sennrich 2019, "Root mean square
/// layer normalization", equation 4).
/// </summary>
internal sealed class RmsNorm : nn.Module<Tensor, Tensor>
{
    private readonly Parameter weight;
    private readonly double epsilon;
    private readonly bool addsOne;

    /// <param name="width">The last dimension.</param>
    /// <param name="epsilon">The ε.</param>
    /// <param name="addsOne">Whether the factor is 1 + weight, as in Gemma.</param>
    internal RmsNorm(int width, double epsilon = 1e-5, bool addsOne = false)
        : base(nameof(RmsNorm))
    {
        (this.epsilon, this.addsOne) = (epsilon, addsOne);
        weight = nn.Parameter(addsOne ? zeros(width) : ones(width));
        RegisterComponents();
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        using var scope = NewDisposeScope();
        Tensor single = input.to(float32), factor = addsOne ? weight.to(float32) + 1 : weight.to(float32);
        return Normalize(single, factor).to(input.dtype).MoveToOuterDisposeScope();
    }

    private Tensor Normalize(Tensor values, Tensor factor)
    {
        if (training && FusedRmsNorm.Supports(values, factor)) return FusedRmsNorm.Apply(values, factor, epsilon);
        bool hasGpuKernel = FusedOperator.IsEnabled && values is { device_type: TorchSharp.DeviceType.CUDA, NumberOfElements: > 0 };
        if (hasGpuKernel) return (Tensor)ScriptedOperators.CallWithGradients("rms_norm", values, factor, epsilon);
        return values * values.square().mean([-1], keepdim: true).add(epsilon).rsqrt() * factor;
    }
}
