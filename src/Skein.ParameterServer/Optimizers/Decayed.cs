using System.Numerics;
using System.Runtime.CompilerServices;

namespace Skein.ParameterServer.Optimizers;

/// <summary>Runs update formulas with an L2 penalty.</summary>
internal static class Decayed
{
    /// <summary>Like <see cref="OptimizerKernel.Update"/>, with g + <paramref name="weightDecay"/> · p as the gradient.</summary>
    public static void Update<TFormula>(
        TFormula formula, double weightDecay, Span<float> parameters, ReadOnlySpan<float> gradient, Span<float> first = default,
        Span<float> second = default, Span<float> third = default)
        where TFormula : struct, IUpdateFormula<float>
    {
        if (weightDecay == 0) OptimizerKernel.Update(formula, parameters, gradient, first, second, third);
        else OptimizerKernel.Update(new Decayed<TFormula>(formula, weightDecay), parameters, gradient, first, second, third);
    }
}

/// <summary>Another formula, with g + λ p for its gradient.</summary>
internal readonly struct Decayed<TFormula>(TFormula formula, double weightDecay) : IUpdateFormula<float>
    where TFormula : struct, IUpdateFormula<float>
{
    private readonly TFormula formula = formula;
    private readonly Vector<float> weightDecay = new((float)weightDecay);

    public static int StateVectors => TFormula.StateVectors;

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public void Update(
        ref Vector<float> parameter, Vector<float> gradient, ref Vector<float> first, ref Vector<float> second, ref Vector<float> third) =>
        formula.Update(ref parameter, Vector.MultiplyAddEstimate(weightDecay, parameter, gradient), ref first, ref second, ref third);
}
