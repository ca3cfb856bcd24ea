using Skein.Training.Kernels.Norms;
using TorchSharp.Modules;

namespace Skein.Workloads.Transformers;

/// <summary>A layer of <see cref="RmsNormOperator"/>.</summary>
internal sealed class RmsNorm : nn.Module<Tensor, Tensor>
{
    private readonly Parameter weight;
    private readonly RmsNormOperator norm;

    /// <param name="width">The last dimension.</param>
    /// <param name="epsilon">The ε.</param>
    /// <param name="addsOne">Whether the factor is 1 + weight, as in Gemma.</param>
    internal RmsNorm(int width, double epsilon = 1e-5, bool addsOne = false)
        : base(nameof(RmsNorm))
    {
        norm = new RmsNormOperator(epsilon, addsOne);
        weight = nn.Parameter(addsOne ? zeros(width) : ones(width));
        RegisterComponents();
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input) => norm.Apply(input, weight, training);

    /// <summary>Replaces the residual stream by its sum with an optional branch, and calls a norm of any kind on that sum.</summary>
    internal static Tensor AddAndCall(nn.Module<Tensor, Tensor> layer, ref Tensor states, Tensor? branch)
    {
        if (layer is RmsNorm rms && rms.norm.TryAddAndCall(rms, rms.weight, ref states, branch) is { } fused) return fused;
        if (branch is not null) states = states.add(branch);
        return layer.call(states);
    }
}
