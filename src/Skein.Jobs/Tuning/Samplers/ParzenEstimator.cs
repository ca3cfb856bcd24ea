using Skein.Core.Numerics;
using Skein.Jobs.Tuning.Space;

namespace Skein.Jobs.Tuning.Samplers;

/// <summary>
/// A density on the unit cube: a mixture of the uniform prior and one product kernel per point. Ranges have Gaussian kernels that are
/// reflected at the bounds, and choices the kernel of Aitchison and Aitken 1976.
/// </summary>
internal sealed class ParzenEstimator
{
    private const double WidthFactor = 0.35, NarrowestKernel = 0.02, PriorWeight = 1;

    private readonly SearchSpace space;
    private readonly double[][] points;

    // The weights of the points; with the prior's, they add up to 1.
    private readonly double[] weights;
    private readonly double prior;

    // By dimension: a range's standard deviation, or the probability that a choice is drawn anew.
    private readonly double[] widths;

    /// <param name="space">The dimensions.</param>
    /// <param name="points">The observations.</param>
    /// <param name="isRanked">Whether they are sorted best first, so that earlier ones weigh more.</param>
    /// <param name="trials">The number of trials in the study; kernels narrow as it grows.</param>
    public ParzenEstimator(SearchSpace space, double[][] points, bool isRanked, int trials)
    {
        (this.space, this.points) = (space, points);
        int count = points.Length;
        double total = count + PriorWeight;
        weights = [.. Enumerable.Range(0, count).Select(rank => (isRanked ? 2.0 * (count - rank) / (count + 1) : 1) / total)];
        prior = PriorWeight / total;
        double width = Math.Max(NarrowestKernel, WidthFactor * Math.Pow(trials, -1.0 / 3));
        widths =
        [
            .. space.Dimensions.Select(dimension => dimension is ChoiceDimension
                ? Math.Max(0.2, 2.0 / (count + 2))
                // Wide enough to reach the neighbours of a discrete value.
                : Math.Max(width, 0.4 / (dimension.Count ?? long.MaxValue))),
        ];
    }

    public double[] Draw(ref SplitMix64 random)
    {
        double[] point = Sampling.RandomPoint(space, ref random);
        int kernel = 0;
        for (double rest = random.NextDouble(); kernel < weights.Length && rest >= weights[kernel]; kernel++) rest -= weights[kernel];
        if (kernel == weights.Length) return point;
        for (int i = 0; i < point.Length; i++)
        {
            double center = points[kernel][i];
            if (space.Dimensions[i] is not ChoiceDimension) point[i] = Reflect(center + (widths[i] * random.NextNormal()));
            else if (random.NextDouble() >= widths[i]) point[i] = center;
        }

        return point;
    }

    /// <summary>Returns the logarithm of the density, which is 0 for the prior. Choices must be at their own positions.</summary>
    public double LogDensity(double[] point)
    {
        double density = prior;
        for (int kernel = 0; kernel < points.Length; kernel++)
        {
            double product = weights[kernel];
            for (int i = 0; i < point.Length; i++) product *= Kernel(i, points[kernel][i], point[i]);
            density += product;
        }

        return Math.Log(density);
    }

    private double Kernel(int dimension, double center, double position)
    {
        double width = widths[dimension];
        if (space.Dimensions[dimension] is ChoiceDimension choice)
        {
            return width + (center == position ? (1 - width) * choice.Values.Count : 0);
        }

        return (Bell(position) + Bell(-position) + Bell(2 - position)) / (width * Math.Sqrt(Math.Tau));

        double Bell(double at) => Math.Exp(-0.5 * (at - center) * (at - center) / (width * width));
    }

    private static double Reflect(double position) => Math.Abs(Math.IEEERemainder(position, 2));
}
