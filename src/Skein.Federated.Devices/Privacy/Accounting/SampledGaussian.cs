namespace Skein.Federated.Devices.Privacy.Accounting;

/// <summary>
/// The Gaussian mechanism on a Poisson sample: each record, or client, is included independently with the same probability,
/// and the sum of their clipped contributions gets Gaussian noise. Neighbouring data differ by adding or removing one record.
/// </summary>
internal readonly record struct SampledGaussian
{
    // Beyond so many standard deviations a normal distribution has 10^-32 of its mass.
    internal const double Reach = 12;

    /// <summary>The least noise multiplier: with less, ε is in the hundreds.</summary>
    internal const double MinNoise = 0.05;

    // What an integral's step may be, relative to its integrand's width: the trapezoidal rule then errs by less than rounding does.
    private const double Step = 0.25;

    /// <summary>Creates a sampled Gaussian mechanism with the given sampling rate and noise multiplier.</summary>
    /// <param name="samplingRate">The probability of including each record, above 0 and at most 1.</param>
    /// <param name="noiseMultiplier">The noise's standard deviation divided by the clipping norm, from 0.05.</param>
    public SampledGaussian(double samplingRate, double noiseMultiplier)
    {
        if (!(samplingRate is > 0 and <= 1))
        {
            throw new ArgumentOutOfRangeException(
                nameof(samplingRate), $"the sampling rate is {samplingRate}: it must be above 0 and at most 1");
        }

        if (!(noiseMultiplier >= MinNoise && double.IsFinite(noiseMultiplier)))
        {
            throw new ArgumentOutOfRangeException(
                nameof(noiseMultiplier),
                $"the noise multiplier is {noiseMultiplier}: it must be {MinNoise} or more, since less gives no privacy");
        }

        SamplingRate = samplingRate;
        NoiseMultiplier = noiseMultiplier;
    }

    /// <summary>The probability of including each record.</summary>
    public double SamplingRate { get; }

    /// <summary>The noise's standard deviation divided by the clipping norm.</summary>
    public double NoiseMultiplier { get; }

    /// <summary>
    /// The logarithm of the mean of (P/Q)^power under Q, where Q is the noise alone and P what it is with one record more, which is
    /// sampled. For powers α above 1 that is (α - 1) times the Rényi divergence (Mironov, Talwar and Zhang 2019, section 3.1).
    /// </summary>
    internal double LogMoment(double power)
    {
        // In standard deviations. P/Q has branch points at a height of π times the noise, so that its integral needs steps in proportion.
        double first = (Math.Min(power, 0) / NoiseMultiplier) - Reach, last = (Math.Max(power, 0) / NoiseMultiplier) + Reach;
        double step = Step * Math.Min(NoiseMultiplier, 1), greatest = double.NegativeInfinity, sum = 0;
        for (double x = first; x <= last; x += step)
        {
            double exponent = (power * LogRatio(x)) - (x * x / 2);
            if (exponent > greatest)
            {
                sum *= Math.Exp(greatest - exponent);
                greatest = exponent;
            }

            sum += Math.Exp(exponent - greatest);
        }

        return greatest + Math.Log(sum * step / Math.Sqrt(2 * Math.PI));
    }

    /// <summary>The logarithm of P/Q at an outcome, in standard deviations of the noise.</summary>
    internal double LogRatio(double outcome)
    {
        double shifted = (outcome - (0.5 / NoiseMultiplier)) / NoiseMultiplier;
        if (SamplingRate == 1) return shifted;
        return shifted > 0
            ? shifted + Math.Log(SamplingRate + ((1 - SamplingRate) * Math.Exp(-shifted)))
            : Math.Log(1 - SamplingRate + (SamplingRate * Math.Exp(shifted)));
    }

    /// <summary>The outcome with that logarithm of P/Q; minus infinity where all have a greater one.</summary>
    internal double OutcomeAt(double logRatio)
    {
        double shifted = SamplingRate == 1 ? logRatio
            : logRatio > 1 ? logRatio + Math.Log((1 - ((1 - SamplingRate) * Math.Exp(-logRatio))) / SamplingRate)
            : Math.Log(Math.Max(0, Math.Exp(logRatio) - (1 - SamplingRate)) / SamplingRate);
        return (shifted * NoiseMultiplier) + (0.5 / NoiseMultiplier);
    }
}
