using Skein.Federated.Devices.Privacy.Noise;

namespace Skein.Federated.Privacy.Noise;

/// <summary>
/// A clipping norm that tracks a quantile of the update norms, estimated from a noisy count (Andrew et al. 2021, "Differentially
/// private learning with adaptive clipping"). Not thread-safe.
/// </summary>
internal sealed class AdaptiveNorm
{
    private readonly double quantile;
    private readonly double learningRate;
    private readonly GaussianNoise noise;

    /// <summary>
    /// Creates an adaptive clipping norm that starts at the initial value and moves towards the given quantile of the update norms.
    /// </summary>
    /// <param name="initial">The norm of the first round, above 0.</param>
    /// <param name="quantile">The target fraction of updates within the norm, from 0 to 1.</param>
    /// <param name="learningRate">The step size of the norm's logarithm.</param>
    /// <param name="random">The source of randomness; null for the system's cryptographic generator.</param>
    public AdaptiveNorm(double initial = 0.1, double quantile = 0.5, double learningRate = 0.2, RandomBytes? random = null)
    {
        if (!(initial > 0)) throw new ArgumentOutOfRangeException(nameof(initial), $"the first norm is {initial}: it must be above 0");
        if (!(quantile is >= 0 and <= 1))
        {
            throw new ArgumentOutOfRangeException(nameof(quantile), $"the quantile is {quantile}: it must be from 0 to 1");
        }

        Current = initial;
        this.quantile = quantile;
        this.learningRate = learningRate;
        noise = new GaussianNoise(random);
    }

    /// <summary>The norm that updates are clipped to in this round.</summary>
    public double Current { get; private set; }

    /// <summary>Adjusts the clipping norm after a round, from a noisy count of the updates whose norm was within it.</summary>
    /// <param name="within">How many updates were within the norm.</param>
    /// <param name="came">How many updates arrived.</param>
    /// <param name="expected">The expected number of clients per round, 1 or more; the actual number is private.</param>
    public void Update(int within, int came, double expected)
    {
        if (!(expected >= 1)) throw new ArgumentOutOfRangeException(nameof(expected), $"a round expects {expected} clients, fewer than 1");
        // Each client counts as 1/2 or -1/2, so that one more changes the sum by no more than that.
        Span<float> count = [(float)(within - (came / 2.0))];
        noise.AddTo(count, CountNoise(expected));
        Current *= Math.Exp(-learningRate * ((count[0] / expected) + 0.5 - quantile));
    }

    /// <summary>
    /// Returns the noise multiplier to apply to the summed updates under adaptive clipping. It is larger than the given multiplier,
    /// because the noisy count of unclipped updates uses part of the same privacy budget.
    /// </summary>
    /// <param name="noiseMultiplier">The multiplier that is accounted.</param>
    /// <param name="expected">As for <see cref="Update"/>.</param>
    /// <exception cref="ArgumentException">With so few clients, the count uses the whole budget.</exception>
    public static double NoiseForUpdates(double noiseMultiplier, double expected)
    {
        double rest = Math.Pow(noiseMultiplier, -2) - Math.Pow(2 * CountNoise(expected), -2);
        return rest > 0
            ? 1 / Math.Sqrt(rest)
            : throw new ArgumentException(
                $"a noise multiplier of {noiseMultiplier} leaves nothing for the updates of {expected} clients: "
                + "select more clients per round, or use a fixed clipping norm");
    }

    private static double CountNoise(double expected) => expected / 20;
}
