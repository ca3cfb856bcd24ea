using Skein.Training.LibTorch;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>Operations on the gradients of several parameters. Parameters without a gradient are skipped.</summary>
internal static class Gradients
{
    public static void Scale(IEnumerable<Parameter> parameters, double scale)
    {
        if (scale == 1) return;
        using var noGradient = no_grad();
        foreach (Parameter parameter in parameters)
        {
            using Tensor? gradient = parameter.grad;
            gradient?.mul_(scale);
        }
    }

    public static double SquaredNorm(IEnumerable<Parameter> parameters) => parameters.Sum(SquaredNorm);

    public static double SquaredNorm(Parameter parameter)
    {
        using Tensor? gradient = parameter.grad;
        using Tensor? norm = gradient?.norm();
        return Math.Pow(norm?.ReadNumber() ?? 0, 2);
    }
}
