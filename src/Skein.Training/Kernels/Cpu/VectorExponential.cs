using System.Numerics;
using System.Runtime.CompilerServices;

namespace Skein.Training.Kernels.Cpu;

/// <summary>The exponential of softmax and sigmoid in float32. <c>Vector.Exp</c> computes in float64, which is much slower.</summary>
internal static class VectorExponential
{
    // Smaller probabilities would give subnormal gradients, which slow down the matrix products.
    private const float Limit = 50;

    // ln 2 in two parts, of which the first has exact multiples (Cody and Waite 1980).
    private const float Ln2High = 0.693359375f, Ln2Low = -2.12194440e-4f, Log2E = 1.44269504f;

    private const int MantissaBits = 23, ExponentBias = 127;

    // Adding this leaves the nearest integer, with the exponent's bias, in the lowest bits.
    private const float Rounder = (3 << (MantissaBits - 1)) + ExponentBias;

    /// <summary>Returns exp(x) within 3e-7 relative, but 0 below -50, and exp(50) above 50. NaN stays NaN.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public static Vector<float> Compute(Vector<float> x)
    {
        x = Vector.ConditionalSelect(Vector.GreaterThan(x, new(Limit)), new Vector<float>(Limit), x);
        Vector<float> rounded = Vector.MultiplyAddEstimate(x, new(Log2E), new(Rounder));
        Vector<float> exponent = rounded - new Vector<float>(Rounder);
        Vector<float> rest = Vector.MultiplyAddEstimate(exponent, new(-Ln2High), x);
        rest = Vector.MultiplyAddEstimate(exponent, new(-Ln2Low), rest);

        Vector<float> series = Vector.MultiplyAddEstimate(rest, new(1f / 720), new(1f / 120));
        series = Vector.MultiplyAddEstimate(series, rest, new(1f / 24));
        series = Vector.MultiplyAddEstimate(series, rest, new(1f / 6));
        series = Vector.MultiplyAddEstimate(series, rest, new(1f / 2));
        series = Vector.MultiplyAddEstimate(series, rest, Vector<float>.One);
        series = Vector.MultiplyAddEstimate(series, rest, Vector<float>.One);
        Vector<float> powerOfTwo = rounded << MantissaBits;
        return Vector.ConditionalSelect(Vector.LessThan(x, new(-Limit)), Vector<float>.Zero, series * powerOfTwo);
    }
}
