using MathNet.Numerics;
using MathNet.Numerics.Distributions;

namespace Skein.Federated.Tests.Privacy;

/// <summary>The exact privacy of one Gaussian release (Balle and Wang 2018, "Improving the Gaussian mechanism", theorem 8).</summary>
internal static class ExactGaussian
{
    /// <summary>Returns ε for two means that are this many standard deviations apart.</summary>
    public static double Epsilon(double distance, double delta = 1e-5) => FindRoots.OfFunction(
        epsilon => Normal.CDF(0, 1, (distance / 2) - (epsilon / distance))
            - (Math.Exp(epsilon) * Normal.CDF(0, 1, (-distance / 2) - (epsilon / distance))) - delta,
        0, 100, accuracy: 1e-12, maxIterations: 1000);
}
