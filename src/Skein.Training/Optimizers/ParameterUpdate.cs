using System.Numerics.Tensors;
using Skein.ParameterServer.Optimizers;

namespace Skein.Training.Optimizers;

/// <summary>The update rules that can be fused.</summary>
internal enum FusedRule
{
    Sgd,
    NesterovSgd,
    Adam,
    AdamW,
    DoubleAdamW,
}

/// <summary>The settings of one parameter group for one step. For SGD, <paramref name="Beta1"/> is the momentum.</summary>
internal readonly record struct FusedSettings(
    FusedRule Rule, double LearningRate, double WeightDecay, double Beta1, double Beta2 = 0, double Epsilon = 0);

/// <summary>One parameter's update, by the addresses of its contiguous tensors. Several threads may apply disjoint ranges of it.</summary>
internal unsafe struct ParameterUpdate
{
    public FusedSettings Settings;
    public long Length;
    public nint Values;
    public nint Gradient;

    /// <summary>The momentum buffer or Adam's mean; 0 for SGD without momentum.</summary>
    public nint First;

    /// <summary>Adam's mean square.</summary>
    public nint Second;

    /// <summary>Adam's step number, from 1.</summary>
    public long Step;

    /// <summary>Multiplies a range of the gradient by <paramref name="scale"/> in place, and updates that range.</summary>
    public readonly void Apply(long start, int count, double scale)
    {
        (FusedRule rule, double rate, double decay, double beta1, double beta2, double epsilon) = Settings;
        if (rule == FusedRule.DoubleAdamW)
        {
            Span<double> wide = At<double>(Gradient);
            if (scale != 1) TensorPrimitives.Multiply(wide, scale, wide);
            AdamStep.Update(At<double>(Values), wide, At<double>(First), At<double>(Second), rate, beta1, beta2, epsilon, decay, Step);
            return;
        }

        Span<float> values = At<float>(Values), gradient = At<float>(Gradient), first = At<float>(First), second = At<float>(Second);
        if (scale != 1) TensorPrimitives.Multiply(gradient, (float)scale, gradient);
        switch (rule)
        {
            case FusedRule.AdamW:
                AdamStep.Update(values, gradient, first, second, rate, beta1, beta2, epsilon, decay, Step);
                break;
            case FusedRule.Adam:
                AdamStep.UpdateWithPenalty(values, gradient, first, second, rate, beta1, beta2, epsilon, decay, Step);
                break;
            default:
                SgdStep.Update(values, gradient, first, rate, beta1, rule == FusedRule.NesterovSgd, decay);
                break;
        }

        Span<T> At<T>(nint address) where T : unmanaged => address == 0 ? default : new Span<T>((T*)address + start, count);
    }
}
