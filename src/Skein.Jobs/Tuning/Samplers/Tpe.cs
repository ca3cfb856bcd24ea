using Skein.Core.Numerics;

namespace Skein.Jobs.Tuning.Samplers;

/// <summary>
/// The tree-structured Parzen estimator (Bergstra et al. 2011, "Algorithms for hyper-parameter optimization"), with the joint kernels of
/// Falkner et al. 2018, "BOHB". It fits one density to the best trials and one to the rest, draws candidates from the first, and takes the
/// one with the highest ratio of the two.
/// </summary>
internal static class Tpe
{
    private const int RandomTrials = 10, Candidates = 24, MaxGood = 25;
    private const double GoodShare = 0.15;

    /// <summary>Returns the next point of the unit cube.</summary>
    /// <param name="space">The dimensions.</param>
    /// <param name="earlier">All trials so far. Failed and running ones count as bad, which spreads parallel trials out.</param>
    /// <param name="ranked">The trials that have a value, best first.</param>
    /// <param name="random">The source of all draws.</param>
    public static double[] Next(SearchSpace space, IReadOnlyList<Trial> earlier, IReadOnlyList<Trial> ranked, ref SplitMix64 random)
    {
        double[][] tried = [.. earlier.Select(trial => space.PointOf(trial.Parameters))];
        int[] best = [.. ranked.Take(Math.Min(MaxGood, (int)Math.Ceiling(GoodShare * ranked.Count))).Select(static trial => trial.Number)];
        ParzenEstimator? good = null, bad = null;
        if (earlier.Count >= RandomTrials && best.Length > 0)
        {
            double[][] rest = [.. tried.Where((_, number) => !best.Contains(number))];
            good = new ParzenEstimator(space, [.. best.Select(number => tried[number])], isRanked: true, earlier.Count);
            bad = new ParzenEstimator(space, rest, isRanked: false, earlier.Count);
        }

        (double[]? chosen, double highest) = (null, double.NegativeInfinity);
        // A repeated trial gives the same result. If the good region of a discrete space is used up, the second round draws anywhere.
        for (int draw = 0; draw < Candidates || (chosen is null && draw < Candidates * Candidates); draw++)
        {
            double[] drawn = good is null || draw >= Candidates ? Sampling.RandomPoint(space, ref random) : good.Draw(ref random);
            double[] candidate = space.PointOf(space.At(drawn));
            if (tried.Any(point => point.AsSpan().SequenceEqual(candidate))) continue;
            if (good is null) return candidate;
            double ratio = good.LogDensity(candidate) - bad!.LogDensity(candidate);
            if (ratio > highest) (chosen, highest) = (candidate, ratio);
        }

        return chosen ?? Sampling.RandomPoint(space, ref random);
    }
}
