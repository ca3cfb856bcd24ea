using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Training.LibTorch;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>Operations on the gradients of several parameters. A missing gradient counts as zero.</summary>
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

    /// <summary>Copies the gradients as float32, one after the other, to host memory. A missing gradient becomes zeros.</summary>
    /// <param name="parameters">The parameters.</param>
    /// <param name="values">Receives the elements.</param>
    /// <param name="present">Receives 1 for each parameter that has a gradient, and otherwise 0.</param>
    /// <param name="site">The file for which <see cref="ForcedStaging"/> counts the copies.</param>
    public static void Flatten(Parameter[] parameters, Span<float> values, Span<float> present, [CallerFilePath] string site = "")
    {
        foreach ((int index, Parameter parameter) in parameters.Index())
        {
            int length = checked((int)parameter.numel());
            using Tensor? gradient = parameter.grad;
            present[index] = gradient is null ? 0 : 1;
            if (gradient is null)
            {
                values[..length].Clear();
            }
            else
            {
                using Tensor wide = gradient.dtype == float32 ? gradient : gradient.to(float32), host = HostStaging.ToHost(wide, site);
                MemoryMarshal.Cast<byte, float>(host.bytes).CopyTo(values);
            }

            values = values[length..];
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
