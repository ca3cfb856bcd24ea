using System.Runtime.CompilerServices;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>Operations on the gradients of several parameters. A missing gradient counts as zero.</summary>
internal static class Gradients
{
    public static void Scale(IReadOnlyList<Parameter> parameters, double scale)
    {
        if (scale == 1) return;
        if (AreOnGpu(parameters))
        {
            using DisposeScope scope = NewDisposeScope();
            Foreach.Scale(Of(parameters), scale);
            return;
        }

        using var noGradient = no_grad();
        foreach (Parameter parameter in parameters)
        {
            using Tensor? gradient = parameter.grad;
            gradient?.mul_(scale);
        }
    }

    /// <inheritdoc cref="Foreach.Scale(Tensor[], Tensor)"/>
    public static void Scale(IReadOnlyList<Parameter> parameters, Tensor scale)
    {
        using DisposeScope scope = NewDisposeScope();
        Foreach.Scale(Of(parameters), scale);
    }

    /// <summary>Limits every element's absolute value, like <c>clip_grad_value_</c>.</summary>
    public static void Clamp(IReadOnlyList<Parameter> parameters, double limit)
    {
        using DisposeScope scope = NewDisposeScope();
        if (AreOnGpu(parameters)) Foreach.Clamp(Of(parameters), limit);
        else nn.utils.clip_grad_value_(parameters, limit);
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
                TensorMemory.Span<float>(host).CopyTo(values);
            }

            values = values[length..];
        }
    }

    public static double SquaredNorm(IEnumerable<Parameter> parameters) =>
        SquaredNorm(parameters.Select(static parameter => (parameter.grad, 1.0)));

    /// <summary>
    /// Returns the weighted sum of squared norms, for which the host waits once on a GPU. Disposes the tensors that enumerating creates.
    /// </summary>
    public static double SquaredNorm(IEnumerable<(Tensor? Gradient, double Weight)> parts)
    {
        using DisposeScope scope = NewDisposeScope();
        List<(Tensor, double)> onGpu = [];
        List<(Tensor Gradient, double Weight)> onCpu = [];
        foreach ((Tensor? gradient, double weight) in parts)
        {
            if (gradient is null) continue;
            // An alias, because the enumerator may dispose its tensor when it moves on.
            if (gradient.device_type != DeviceType.CUDA) onCpu.Add((gradient.alias(), weight));
            else if (gradient.numel() > 0) onGpu.Add((gradient.alias(), weight));
        }

        double[] norms = ParallelNorms.Compute([.. onCpu.Select(static part => part.Gradient)]);
        double sum = onCpu.Zip(norms, static (part, norm) => part.Weight * Math.Pow(norm, 2)).Sum();
        return onGpu.Count == 0 ? sum : sum + SquaredNormOnDevice(onGpu).ReadNumber();
    }

    /// <summary>Returns the same sum as a float64 scalar on the gradients' GPU, without waiting.</summary>
    public static Tensor SquaredNormOnDevice(IEnumerable<(Tensor? Gradient, double Weight)> parts, Device gpu)
    {
        using DisposeScope scope = NewDisposeScope();
        (Tensor, double)[] present =
            [.. parts.Where(static part => part.Gradient?.numel() > 0).Select(static part => (part.Gradient!.alias(), part.Weight))];
        Tensor sum = present.Length > 0 ? SquaredNormOnDevice(present) : zeros(Array.Empty<long>(), float64, gpu);
        return sum.MoveToOuterDisposeScope();
    }

    /// <summary>Returns the same sum for one or more gradients as a float64 scalar on their GPU, without waiting.</summary>
    public static Tensor SquaredNormOnDevice(IReadOnlyList<(Tensor Gradient, double Weight)> parts)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor? sum = null;
        foreach (var alike in parts.GroupBy(static part => Foreach.KindOf(part.Gradient)))
        {
            Tensor[] gradients = [.. alike.Select(static part => part.Gradient)];
            var norms = (Tensor)ScriptedOperators.Call("norms", gradients, (int)promote_types(alike.Key.Type, float32));
            Tensor weights = PinnedMemory.Upload(tensor(alike.Select(static part => part.Weight).ToArray(), float64, CPU), norms.device);
            Tensor own = weights.mul_(norms).mul_(norms).sum();
            sum = sum?.add_(own.to(sum.device)) ?? own;
        }

        return sum!.MoveToOuterDisposeScope();
    }

    private static bool AreOnGpu(IReadOnlyList<Parameter> parameters) => parameters is [{ device_type: DeviceType.CUDA }, ..];

    private static Tensor[] Of(IEnumerable<Parameter> parameters) =>
        [.. parameters.Select(static parameter => parameter.grad).OfType<Tensor>()];
}
