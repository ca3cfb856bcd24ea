using System.Numerics.Tensors;

namespace Skein.Federated.Devices.Privacy.Noise;

/// <summary>
/// Gaussian noise (Box and Muller 1958) for sums that one trusted party computes. Not thread-safe.
/// </summary>
/// <remarks>
/// Floating-point numbers have gaps, by which an observer of every bit can tell some sums from others (Mironov 2012, "On significance of
/// the least significant bits for differential privacy"). Where that matters, add <see cref="DiscreteGaussian"/> to whole numbers.
/// </remarks>
/// <param name="random">The source of randomness; null for the system's cryptographic generator.</param>
internal sealed class GaussianNoise(RandomBytes? random = null)
{
    private const double TwoTo53 = 1L << 53, TwoTo64 = 2048 * TwoTo53;
    private const int PairsInBlock = 256;

    private readonly RandomSource source = new(random);
    private readonly double[] scratch = new double[5 * PairsInBlock];

    /// <summary>Adds noise to each value, independently.</summary>
    /// <param name="values">The values to protect.</param>
    /// <param name="standardDeviation">The noise multiplier times the norm to which contributions were clipped; 0 or more.</param>
    public void AddTo(Span<float> values, double standardDeviation)
    {
        if (!(standardDeviation >= 0 && double.IsFinite(standardDeviation)))
        {
            throw new ArgumentOutOfRangeException(
                nameof(standardDeviation), $"the noise's standard deviation is {standardDeviation}: it must be finite and 0 or more");
        }

        for (int start = 0; start < values.Length; start += 2 * PairsInBlock)
        {
            AddToBlock(values.Slice(start, Math.Min(2 * PairsInBlock, values.Length - start)), standardDeviation);
        }

        // It holds the last block's noise.
        scratch.AsSpan().Clear();
    }

    // DP-SGD draws a value for each parameter in each step, so the logarithms and sines are computed as vectors.
    private void AddToBlock(Span<float> values, double standardDeviation)
    {
        int pairs = (values.Length + 1) / 2;
        Span<double> radii = scratch.AsSpan(0, pairs);
        Span<double> sines = scratch.AsSpan(PairsInBlock, pairs);
        Span<double> cosines = scratch.AsSpan(2 * PairsInBlock, pairs);
        Span<ulong> words = MemoryMarshal.Cast<double, ulong>(scratch.AsSpan(3 * PairsInBlock, 2 * pairs));
        source.NextWords(words);
        for (int pair = 0; pair < pairs; pair++)
        {
            // Above 0, so that it has a logarithm, and with steps so fine that no outcome of up to nine deviations is missing.
            radii[pair] = (words[2 * pair] + 1.0) / TwoTo64;
            sines[pair] = 2 * Math.PI * (long)(words[(2 * pair) + 1] >> 11) / TwoTo53;
        }

        TensorPrimitives.Log<double>(radii, radii);
        TensorPrimitives.Multiply(radii, -2, radii);
        TensorPrimitives.Sqrt<double>(radii, radii);
        TensorPrimitives.Multiply(radii, standardDeviation, radii);
        TensorPrimitives.Cos<double>(sines, cosines);
        TensorPrimitives.Sin<double>(sines, sines);
        Span<double> sums = scratch.AsSpan(3 * PairsInBlock, 2 * pairs);
        TensorPrimitives.ConvertTruncating<float, double>(values, sums);
        for (int pair = 0; pair < pairs; pair++)
        {
            sums[2 * pair] += radii[pair] * cosines[pair];
            sums[(2 * pair) + 1] += radii[pair] * sines[pair];
        }

        TensorPrimitives.ConvertTruncating<double, float>(sums[..values.Length], values);
    }
}
