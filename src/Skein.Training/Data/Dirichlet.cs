using Skein.Core.Numerics;

namespace Skein.Training.Data;

/// <summary>Draws from the symmetric Dirichlet distribution.</summary>
internal static class Dirichlet
{
    /// <summary>Returns <paramref name="count"/> numbers from 0 to 1 with the sum 1.</summary>
    public static double[] Sample(double alpha, int count, ref SplitMix64 random)
    {
        // As logarithms: for a small α, gamma variates underflow.
        var logs = new double[count];
        for (int i = 0; i < count; i++) logs[i] = LogGamma(alpha, ref random);
        double largest = logs.Max();
        double[] values = [.. logs.Select(log => Math.Exp(log - largest))];
        double sum = values.Sum();
        return [.. values.Select(value => value / sum)];
    }

    /// <summary>Cuts the samples into a piece for each share, whose sizes are drawn, and adds it there.</summary>
    public static void Deal(double alpha, ReadOnlySpan<int> samples, IReadOnlyList<List<int>> shares, ref SplitMix64 random)
    {
        double[] parts = Sample(alpha, shares.Count, ref random);
        double cumulative = 0;
        int given = 0;
        for (int share = 0; share < shares.Count; share++)
        {
            cumulative += parts[share];
            int end = share == shares.Count - 1
                ? samples.Length
                : Math.Clamp((int)Math.Round(cumulative * samples.Length), given, samples.Length);
            shares[share].AddRange(samples[given..end]);
            given = end;
        }
    }

    /// <summary>Draws the sizes of some shares, and returns a function that maps a uniform draw in [0, 1) to its share.</summary>
    public static Func<double, int> CreateLottery(double alpha, int shares, SplitMix64 random)
    {
        double[] ends = Sample(alpha, shares, ref random);
        for (int share = 1; share < shares; share++) ends[share] += ends[share - 1];
        return draw =>
        {
            int found = Array.BinarySearch(ends, 0, shares - 1, draw);
            return found < 0 ? ~found : found;
        };
    }

    /// <summary>Returns the logarithm of a gamma variate (Marsaglia and Tsang 2000; for a shape below 1, section 6).</summary>
    private static double LogGamma(double shape, ref SplitMix64 random)
    {
        if (shape < 1)
        {
            double boost = Math.Log(1 - random.NextDouble()) / shape;
            return LogGamma(shape + 1, ref random) + boost;
        }

        double d = shape - (1.0 / 3), c = 1 / Math.Sqrt(9 * d);
        while (true)
        {
            double normal = random.NextNormal(), v = 1 + (c * normal);
            if (v <= 0) continue;
            v = v * v * v;
            if (Math.Log(1 - random.NextDouble()) < (normal * normal / 2) + d - (d * v) + (d * Math.Log(v))) return Math.Log(d * v);
        }
    }
}
