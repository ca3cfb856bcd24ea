using System.Diagnostics;
using System.Globalization;
using System.Reflection;
using Skein.Training.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.LoopChecks;

/// <summary>Finds a custom loop that clips gradients before <c>Step</c> has synchronized them. It needs no other rank.</summary>
/// <remarks>
/// Clipping by norm shows in the values: different gradients have the same round norm, such as 1.0, and none has a larger one. This ignores
/// a call that only measures the norm. Sharded gradients leave no such trace, and a round largest element may be chance, so for them and
/// for clipping by value the IL of the calling method is searched for the call.
/// </remarks>
internal sealed class LocalClippingCheck
{
    private const int MinStepsAtLimit = 3;

    // The relative rounding error of a float32 norm, and the epsilon of clip_grad_norm_.
    private const double Tolerance = 1e-4;
    private const double Epsilon = 2e-6;

    // Below this, the epsilon would make any norm look round.
    private const double MinLimit = 1e-3;
    // The gradients at the limit must differ by this factor in their sums of absolute values.
    private const double MinVariation = 1.005;

    private readonly List<(double Norm, double AbsoluteSum)> gradients = [];

    /// <summary>Returns whether the method that is calling <c>Step</c> always calls a function of TorchSharp before it.</summary>
    public static bool IsCalledBeforeStep(string function)
    {
        IEnumerable<MethodBase> callers = new StackTrace().GetFrames().Select(static frame => frame.GetMethod()).OfType<MethodBase>();
        if (callers.FirstOrDefault(ReachableCode.IsCustom) is not { DeclaringType: not null } caller) return false;
        Instruction[] body = ReachableCode.ReadBody(caller);
        Instruction[] clips = Array.FindAll(body, call => call.Member?.Name == function && call.Member.Module == typeof(Tensor).Module);
        Instruction[] steps = Array.FindAll(body, IsStep);
        return steps.Length > 0 && steps.All(step => clips.Any(clip => AlwaysPrecedes(body, clip.Offset, step.Offset)));
    }

    /// <summary>Measures this rank's gradient, and returns the norm to which it is evidently being clipped; otherwise null.</summary>
    public double? FindNormLimit(IReadOnlyList<Parameter> parameters)
    {
        if (Measure(parameters) is not { Norm: > 0 and < double.PositiveInfinity } measured) return null;
        gradients.Add(measured);
        double largest = gradients.Max(static gradient => gradient.Norm);
        double limit = RoundToLimit(largest);
        double margin = (Tolerance * limit) + Epsilon;
        if (largest > limit + margin || limit < MinLimit) return null;
        double[] sums = [.. gradients.Where(gradient => gradient.Norm >= limit - margin).Select(static gradient => gradient.AbsoluteSum)];
        // A gradient that is constant, or made of signs, keeps its norm without clipping.
        bool varies = sums.Length >= MinStepsAtLimit && sums.Max() > sums.Min() * MinVariation;
        return varies ? limit : null;
    }

    /// <summary>Returns the largest absolute value in this rank's gradient if it is exactly a round number; otherwise null.</summary>
    public static double? FindValueLimit(IReadOnlyList<Parameter> parameters)
    {
        using DisposeScope scope = NewDisposeScope();
        double largest = ListGradients(parameters)
            .Where(static gradient => !gradient.is_sparse && gradient.is_floating_point() && gradient.numel() > 0)
            .Select(static gradient => gradient.abs().max().ReadNumber())
            .DefaultIfEmpty()
            .Max();
        if (largest is not (> 0 and < double.PositiveInfinity)) return null;
        double limit = RoundToLimit(largest);
        return (float)limit == (float)largest ? limit : null;
    }

    // A limit that a person has chosen has at most two significant digits.
    private static double RoundToLimit(double value) =>
        double.Parse(value.ToString("G2", CultureInfo.InvariantCulture), CultureInfo.InvariantCulture);

    private static Tensor[] ListGradients(IReadOnlyList<Parameter> parameters) =>
        [.. parameters.Where(static weight => !weight.IsInvalid).Select(static weight => weight.grad).OfType<Tensor>()];

    private static (double Norm, double AbsoluteSum)? Measure(IReadOnlyList<Parameter> parameters)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        Tensor[] present = ListGradients(parameters);
        if (present.Any(static gradient => gradient.is_sparse || !gradient.is_floating_point())) return null;
        double squaredNorm = Gradients.SquaredNorm(present.Select(static gradient => ((Tensor?)gradient, 1.0)));
        // One tensor shows that the gradient varies, and the host then waits only once more for a GPU.
        Tensor? widest = present.MaxBy(static gradient => gradient.numel());
        return (Math.Sqrt(squaredNorm), widest?.norm(1f).ReadNumber() ?? 0);
    }

    private static bool IsStep(Instruction instruction) => instruction.Member is MethodInfo { Name: nameof(Strategy.Step) } method
        && method.Module == typeof(Strategy).Module;

    /// <summary>Returns whether the IL at one offset always runs before that at another, because no jump lands between them.</summary>
    private static bool AlwaysPrecedes(Instruction[] body, int first, int second)
    {
        bool Bypasses(Instruction jump) => (jump.Offset < first || jump.Offset > second) && jump.Target > first && jump.Target <= second;
        return first < second && !body.Any(Bypasses);
    }
}
