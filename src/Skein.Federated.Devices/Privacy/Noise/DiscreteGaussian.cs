namespace Skein.Federated.Devices.Privacy.Noise;

/// <summary>
/// The discrete Gaussian: integers k with probability proportional to exp(-k² / 2σ²), sampled exactly in integer arithmetic
/// (Canonne, Kamath and Steinke 2020, "The discrete Gaussian for differential privacy", section 5). Not thread-safe.
/// </summary>
/// <remarks>
/// For noise inside secure sums: n clients that each add a variance of σ²/n give a sum with almost exactly a variance of σ² (Kairouz, Liu
/// and Steinke 2021, "The distributed discrete Gaussian mechanism"), and nobody sees a noiseless sum. A dropped client's share is lost.
/// </remarks>
internal sealed class DiscreteGaussian
{
    private readonly RandomSource source;
    private readonly UInt128 variance;
    private readonly UInt128 scale;

    /// <summary>Creates a distribution with mean 0.</summary>
    /// <param name="variance">σ², an integer from 1 to 2^40.</param>
    /// <param name="random">The source of randomness; null for the system's cryptographic generator.</param>
    public DiscreteGaussian(long variance, RandomBytes? random = null)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(variance, 1);
        ArgumentOutOfRangeException.ThrowIfGreaterThan(variance, 1L << 40);
        source = new RandomSource(random);
        this.variance = (UInt128)variance;
        // The one that refuses the fewest; any whole number is right.
        scale = (UInt128)Math.Sqrt(variance) + 1;
    }

    /// <summary>Samples an integer.</summary>
    public int Next()
    {
        while (true)
        {
            (bool isNegative, UInt128 size) = NextLaplace();
            // exp(-(|k| - σ²/t)² / 2σ²), with both sides multiplied by t².
            UInt128 product = size * scale, distance = product > variance ? product - variance : variance - product;
            if (IsDrawn(distance * distance, 2 * variance * scale * scale)) return isNegative ? -(int)size : (int)size;
        }
    }

    /// <summary>Draws k with a probability in proportion to exp(-|k| / scale).</summary>
    private (bool IsNegative, UInt128 Size) NextLaplace()
    {
        while (true)
        {
            UInt128 rest = source.NextBelow(scale);
            if (!IsDrawn(rest, scale)) continue;
            UInt128 whole = 0;
            while (IsDrawn(1, 1)) whole++;
            UInt128 size = rest + (scale * whole);
            bool isNegative = source.NextBelow(2) == 0;
            // Else 0 would come twice as often.
            if (!isNegative || size != 0) return (isNegative, size);
        }
    }

    /// <summary>Returns true with the probability exp(-numerator / denominator).</summary>
    private bool IsDrawn(UInt128 numerator, UInt128 denominator)
    {
        for (; numerator > denominator; numerator -= denominator)
        {
            if (!IsDrawn(1, 1)) return false;
        }

        // The series of exp, by how long chances of x/1, x/2, x/3 … all come true.
        uint draws = 1;
        while (source.NextBelow(denominator * draws) < numerator) draws++;
        return draws % 2 == 1;
    }
}
