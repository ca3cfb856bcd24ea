using System.Numerics;
using MathNet.Numerics.IntegralTransforms;

namespace Skein.Federated.Devices.Privacy.Accounting;

/// <summary>
/// The privacy loss distribution (PLD) accountant (Koskela, Jälkö and Honkela 2020, "Computing tight differential privacy guarantees using
/// FFT"). Its ε exceeds the exact one by at most 0.1 %, and is never lower: rounding and truncation count as privacy loss.
/// </summary>
internal sealed class PrivacyLossAccountant : PrivacyAccountant
{
    // Of δ, for what lies outside of the part of the distribution that is computed.
    private const double OutsideShare = 1e-4;
    private const int MaxPoints = 1 << 22;

    // Of all probabilities, for each step: a power multiplies the rounding of what it is taken of.
    private const double Rounding = 1.0 / (1L << 52);
    private const double MinDelta = 1e-10;

    private protected override PrivacyCost Compute(double delta)
    {
        long steps = Spent.Values.Sum();
        double min = Math.Max(MinDelta, 40 * Rounding * steps);
        if (delta < min)
        {
            throw new ArgumentException(
                $"delta is {delta}, and after {steps} steps the PLD accountant needs {min:0.#E0} or more: "
                + "use the RDP accountant");
        }

        // One more record, or one less: neither is always the worse.
        return new PrivacyCost(Math.Max(Epsilon(isAdded: false, delta), Epsilon(isAdded: true, delta)), null);
    }

    private double Epsilon(bool isAdded, double delta)
    {
        double outside = OutsideShare * delta;
        double min = -Bound(isAdded, -1, outside), max = Bound(isAdded, 1, outside);
        int points = (int)BitOperations.RoundUpToPowerOf2(
            (uint)Math.Clamp(1024 * Math.Sqrt(Spent.Values.Sum()), 1 << 16, MaxPoints));
        double width = (max - min) / (points - 2);

        var spectrum = new Complex[points];
        Array.Fill(spectrum, Complex.One);
        foreach ((SampledGaussian mechanism, long steps) in Spent)
        {
            Complex[] one = LossDistribution.Of(mechanism, isAdded, width, points);
            Fourier.Forward(one, FourierOptions.AsymmetricScaling);
            // The sum of all probabilities.
            one[0] = 1;
            for (int i = 0; i < points; i++) spectrum[i] *= Complex.Pow(one[i], steps);
        }

        Fourier.Inverse(spectrum, FourierOptions.AsymmetricScaling);
        return Invert(spectrum, (long)Math.Floor(min / width), width, delta - outside - (Rounding * Spent.Values.Sum()));
    }

    /// <summary>Returns what the loss, in that direction, exceeds with no more than that probability (Chernoff's bound).</summary>
    private double Bound(bool isAdded, int sign, double probability)
    {
        double min = double.PositiveInfinity;
        for (double power = 0.25; power <= 4096; power *= 1.5)
        {
            double moment = Spent.Sum(used => used.Value * used.Key.LogMoment(isAdded ? -sign * power : 1 + (sign * power)));
            double bound = (moment - Math.Log(probability)) / power;
            // It falls to its minimum, and then only rises.
            if (bound > min) break;
            min = bound;
        }

        return min;
    }

    /// <summary>Returns the ε from 0 on at which δ is that, where δ is the mean of 1 - exp(ε - loss) over the losses above ε.</summary>
    private static double Invert(Complex[] losses, long first, double width, double delta)
    {
        double mass = 0, discounted = 0, decay = Math.Exp(-width);
        for (long point = first + losses.Length - 1; point > 0; point--)
        {
            double here = losses[LossDistribution.IndexOf(point, losses.Length)].Real;
            mass += here;
            discounted = (discounted * decay) + here;
            if (mass - (discounted * decay) > delta) return Math.Max(0, (point * width) + Math.Log((mass - delta) / discounted));
        }

        return 0;
    }
}
