using System.Runtime.InteropServices;
using Skein.Core.Numerics;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.GlobalBatch;

/// <summary>
/// Projects a model's gradient to a few numbers that nearly keep the angles between gradients: a count sketch (Charikar et al. 2002). The
/// gradient is cut into rows of <see cref="Width"/> elements, which are added with fixed random signs. Not thread-safe.
/// </summary>
internal sealed class GradientSketch
{
    /// <summary>A prime, so that the rows do not line up with those of a weight matrix.</summary>
    public const int Width = 251;

    private float[] signs = [];

    /// <summary>Writes the sketch of one or more parameters' gradients. A missing gradient counts as zero.</summary>
    public void Compute(IReadOnlyList<Parameter> parameters, Span<float> sketch)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        Device device = parameters[0].device;
        PrepareSigns(parameters.Sum(static parameter => parameter.numel()));
        Tensor rowSigns = HostStaging.ToDevice(tensor(signs), device);
        // A parameter starts in any column, so its rows run on into the second half, which is folded back at the end.
        Tensor sums = zeros(2 * Width, float32, device);
        long offset = 0;
        foreach (Parameter parameter in parameters)
        {
            Add(parameter, offset, rowSigns, sums);
            offset += parameter.numel();
        }

        Tensor folded = HostStaging.ToHost(sums.view(2, Width).sum(dim: 0));
        MemoryMarshal.Cast<byte, float>(folded.bytes).CopyTo(sketch);
    }

    /// <summary>
    /// Adds a gradient that starts at <paramref name="offset"/> in the flattened model: first its full rows, then the remainder.
    /// </summary>
    private void Add(Parameter parameter, long offset, Tensor rowSigns, Tensor sums)
    {
        using DisposeScope scope = NewDisposeScope();
        if (parameter.grad is not { } gradient) return;
        Tensor flat = gradient.reshape(-1).to(float32, sums.device);
        (long firstRow, long column) = Math.DivRem(offset, Width);
        (long rows, long remainder) = Math.DivRem(flat.numel(), Width);
        if (rows > 0)
        {
            Tensor matrix = flat.narrow(0, 0, rows * Width).view(rows, Width);
            sums.narrow(0, column, Width).add_(matrix.t().mv(rowSigns.narrow(0, firstRow, rows)));
        }

        sums.narrow(0, column, remainder).add_(flat.narrow(0, rows * Width, remainder), signs[firstRow + rows]);
    }

    private void PrepareSigns(long elements)
    {
        long rows = (elements / Width) + 1;
        if (signs.Length == rows) return;
        signs = new float[rows];
        var random = new SplitMix64(seed: 0, stream: 0);
        foreach (ref float sign in signs.AsSpan()) sign = (2 * random.Next(2)) - 1;
    }
}
