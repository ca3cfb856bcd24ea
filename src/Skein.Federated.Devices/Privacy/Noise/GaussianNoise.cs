namespace Skein.Federated.Privacy.Noise;

/// <summary>
/// Gaussian noise (Box and Muller 1958) for sums that one trusted party computes. Not thread-safe.
/// </summary>
/// <remarks>
/// Floating-point numbers have gaps, by which an observer of every bit can tell some sums from others (Mironov 2012, "On significance of
/// the least significant bits for differential privacy"). Where that matters, add <see cref="DiscreteGaussian"/> to whole numbers.
/// </remarks>
/// <param name="random">The source of randomness; null for the system's cryptographic generator.</param>
public sealed class GaussianNoise(RandomBytes? random = null)
{
    private const double TwoTo53 = 1L << 53, TwoTo64 = 2048 * TwoTo53;

    private readonly RandomSource source = new(random);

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

        for (int i = 0; i < values.Length; i += 2)
        {
            // Above 0, so that it has a logarithm, and with steps so fine that no outcome of up to nine deviations is missing.
            double radius = standardDeviation * Math.Sqrt(-2 * Math.Log((source.NextWord() + 1.0) / TwoTo64));
            (double sine, double cosine) = Math.SinCos(2 * Math.PI * (source.NextWord() >> 11) / TwoTo53);
            values[i] = (float)(values[i] + (radius * cosine));
            if (i + 1 < values.Length) values[i + 1] = (float)(values[i + 1] + (radius * sine));
        }
    }
}
