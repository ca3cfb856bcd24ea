using System.Numerics;
using System.Runtime.CompilerServices;

namespace Skein.ParameterServer.Optimizers;

/// <summary>Stochastic gradient descent on plain memory, rounded like <c>torch.optim.SGD</c> on a CPU. Thread-safe.</summary>
internal static class SgdStep
{
    /// <summary>
    /// Applies one step in a single pass over memory. An element's result does not depend on its position or on the vector's length.
    /// </summary>
    /// <param name="parameters">The values to change, as many as the gradient has.</param>
    /// <param name="gradient">The gradient.</param>
    /// <param name="velocity">The momentum buffer, zeros before the first step; empty without momentum.</param>
    /// <param name="learningRate">The step size.</param>
    /// <param name="momentum">The part of the velocity that is kept, from 0 to below 1.</param>
    /// <param name="nesterov">Whether to use Nesterov momentum (Sutskever et al. 2013).</param>
    /// <param name="weightDecay">The L2 penalty that is added to the gradient, 0 or more.</param>
    public static void Update(
        Span<float> parameters, ReadOnlySpan<float> gradient, Span<float> velocity, double learningRate, double momentum, bool nesterov,
        double weightDecay)
    {
        if (velocity.IsEmpty) Decayed.Update(new GradientDescent(learningRate), weightDecay, parameters, gradient);
        else Decayed.Update(new MomentumDescent(learningRate, momentum, nesterov), weightDecay, parameters, gradient, velocity);
    }
}

/// <summary>p ← p − η g.</summary>
internal readonly struct GradientDescent(double learningRate) : IUpdateFormula<float>
{
    private readonly Vector<float> step = new((float)-learningRate);

    public static int StateVectors => 0;

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public void Update(
        ref Vector<float> parameter, Vector<float> gradient, ref Vector<float> first, ref Vector<float> second, ref Vector<float> third) =>
        parameter = Vector.MultiplyAddEstimate(step, gradient, parameter);
}

/// <summary>v ← μ v + g; p ← p − η v, or with Nesterov momentum p ← p − η (g + μ v).</summary>
internal readonly struct MomentumDescent(double learningRate, double momentum, bool nesterov) : IUpdateFormula<float>
{
    private readonly Vector<float> step = new((float)-learningRate);
    private readonly Vector<float> momentum = new((float)momentum);

    public static int StateVectors => 1;

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public void Update(
        ref Vector<float> parameter, Vector<float> gradient, ref Vector<float> velocity, ref Vector<float> second, ref Vector<float> third)
    {
        // LibTorch rounds this product, and fuses the two below.
        Vector<float> next = OptimizerKernel.FlushSubnormals((velocity * momentum) + gradient);
        velocity = next;
        parameter = Vector.MultiplyAddEstimate(step, nesterov ? Vector.MultiplyAddEstimate(momentum, next, gradient) : next, parameter);
    }
}
