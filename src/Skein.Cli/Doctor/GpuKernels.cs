using System.Runtime.InteropServices;
using Skein.Training;
using Skein.Training.LibTorch.Cuda;
using Skein.Training.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Cli.Doctor;

/// <summary>Compares kernels that an MLP does not use with float32 on the CPU.</summary>
/// <param name="Name">The name of the check.</param>
/// <param name="Tolerance">The largest relative error that rounding explains.</param>
/// <param name="Compute">Computes the same seeded results on any device.</param>
internal sealed record GpuKernels(string Name, double Tolerance, Func<Device, Tensor[]> Compute)
{
    // cuDNN comes last, because it ends the process if one of its libraries is missing. It may use TensorFloat-32.
    public static IReadOnlyList<GpuKernels> All { get; } =
    [
        new("gpu-adam", 1e-3, StepAdam),
        new("gpu-attention", 1e-2, static device => Attend(device, float32)),
        new("gpu-autocast", 5e-2, AttendInHalfPrecision),
        new("gpu-conv", 1e-2, Convolve),
    ];

    /// <summary>Returns the largest relative error on a GPU; for a failed kernel, <see cref="double.MaxValue"/> and a message.</summary>
    public GpuResult Measure(Device gpu)
    {
        using DisposeScope scope = NewDisposeScope();
        try
        {
            random.manual_seed(3);
            Tensor[] expected = Compute(CPU);
            random.manual_seed(3);
            Tensor[] actual = Compute(gpu);
            double error = actual.Zip(expected, MeasureError).Aggregate(Math.Max);
            return double.IsFinite(error) ? new([error]) : new([double.MaxValue], $"{gpu}: a result is NaN or infinite");
        }
        catch (Exception error) when (error is ExternalException or NotSupportedException)
        {
            return new([double.MaxValue], $"{gpu}: {error.Message.Split('\n')[0]}");
        }
    }

    private static double MeasureError(Tensor actual, Tensor expected) =>
        ((actual.cpu().to(float32) - expected).norm() / expected.norm()).ToDouble();

    private static Tensor[] StepAdam(Device device)
    {
        Parameter weights = Draw(device, 64, 64);
        Tensor before = weights.detach().clone();
        using AdamW optimizer = optim.AdamW([weights], lr: 0.1);
        for (int step = 0; step < 3; step++)
        {
            weights.grad = randn(64, 64).to(device);
            if (device.type == DeviceType.CPU) optimizer.step();
            else if (!GpuOptimizer.TryStep(optimizer)) throw new NotSupportedException("the fused kernel of AdamW was not used");
        }

        return [weights.detach() - before];
    }

    private static Tensor[] AttendInHalfPrecision(Device device)
    {
        ScalarType[] types = [float32, float32];
        if (device.type == DeviceType.CUDA) types = [float16, GpuCard.Find(device.index) is { HasBFloat16: false } ? float16 : bfloat16];
        return [.. types.SelectMany(type => Attend(device, type))];
    }

    private static Tensor[] Attend(Device device, ScalarType type)
    {
        Parameter tokens = Draw(device, 2, 4, 32, 64); // [batch, heads, tokens, width]
        Parameter weights = Draw(device, 3 * 64, 64);
        Tensor output;
        using (type == float32 ? null : new Autocast(type, device.type))
        {
            Tensor[] parts = nn.functional.linear(tokens, weights / 8).chunk(3, dim: -1);
            output = nn.functional.scaled_dot_product_attention(parts[0], parts[1], parts[2], is_casual: true);
        }

        if (output.dtype != type) throw new NotSupportedException($"autocast computed in {output.dtype} instead of {type}");
        return Differentiate(output, tokens, weights);
    }

    private static Tensor[] Convolve(Device device)
    {
        Parameter images = Draw(device, 4, 8, 16, 16);
        Parameter filters = Draw(device, 16, 8, 3, 3);
        using BatchNorm2d normalization = nn.BatchNorm2d(16, device: device);
        return Differentiate(normalization.call(nn.functional.conv2d(images, filters)), images, filters);
    }

    /// <summary>Returns an output, and the gradients of a random projection of it.</summary>
    private static Tensor[] Differentiate(Tensor output, params Tensor[] inputs)
    {
        Tensor direction = randn(output.shape).to(output.device);
        (output * direction).sum().backward();
        return [output.detach(), .. inputs.Select(static input => input.grad!)];
    }

    private static Parameter Draw(Device device, params long[] shape) => nn.Parameter(randn(shape).to(device));
}
