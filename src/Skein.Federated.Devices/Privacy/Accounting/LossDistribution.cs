using System.Numerics;
using MathNet.Numerics;

namespace Skein.Federated.Devices.Privacy.Accounting;

/// <summary>
/// The privacy loss of one step, on equally spaced points. What lies between two of them is shared out to both so that δ stays right at the
/// points and is never too low between them (Doroshenko et al. 2022, "Connect the dots").
/// </summary>
internal static class LossDistribution
{
    /// <summary>Returns the probability of each multiple of the width, all that are equal modulo the number of points in one.</summary>
    /// <param name="mechanism">What the step does.</param>
    /// <param name="isAdded">Whether the loss is that of a record that is added, instead of one that is taken away.</param>
    /// <param name="width">The distance of points.</param>
    /// <param name="points">How many there are.</param>
    public static Complex[] Of(SampledGaussian mechanism, bool isAdded, double width, int points)
    {
        var distribution = new Complex[points];
        double shift = 1 / mechanism.NoiseMultiplier, upperPart = 1 - Math.Exp(-width);
        double min = mechanism.LogRatio(-SampledGaussian.Reach), max = mechanism.LogRatio(shift + SampledGaussian.Reach);
        if (isAdded) (min, max) = (-max, -min);

        long first = (long)Math.Floor(min / width), last = (long)Math.Ceiling(max / width);
        double edge = OutcomeAt(first);
        for (long point = first; point < last; point++)
        {
            double next = OutcomeAt(point + 1), from = Math.Min(edge, next), to = Math.Max(edge, next);
            edge = next;
            double without = Mass(from, to);
            double with = ((1 - mechanism.SamplingRate) * without) + (mechanism.SamplingRate * Mass(from - shift, to - shift));
            (double probability, double other) = isAdded ? (without, with) : (with, without);
            double upper = Math.Clamp((probability - Math.Exp((point * width) + Math.Log(other))) / upperPart, 0, probability);
            distribution[IndexOf(point, points)] += probability - upper;
            distribution[IndexOf(point + 1, points)] += upper;
        }

        return distribution;

        double OutcomeAt(long point) => mechanism.OutcomeAt(isAdded ? -point * width : point * width);
    }

    /// <summary>Returns where a point is.</summary>
    public static int IndexOf(long point, int points) => (int)(point & (points - 1));

    /// <summary>The normal distribution's mass in an interval, from its nearer tail, where differences keep their digits.</summary>
    private static double Mass(double from, double to) => from + to > 0
        ? (SpecialFunctions.Erfc(from / Math.Sqrt(2)) - SpecialFunctions.Erfc(to / Math.Sqrt(2))) / 2
        : (SpecialFunctions.Erfc(-to / Math.Sqrt(2)) - SpecialFunctions.Erfc(-from / Math.Sqrt(2))) / 2;
}
