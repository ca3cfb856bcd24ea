using Skein.Training;
using Skein.Workloads.Scheduling;

namespace Skein.Jobs;

/// <summary>Predicts the time that a fit takes to reach the same loss with a multiple of its batch.</summary>
/// <remarks>
/// A larger batch needs more samples for the same loss, because a fit cannot do with fewer than a certain number of steps (McCandlish et
/// al. 2018, "An empirical model of large-batch training"). The constants are from the tuning data of benchmarks/scaling/slow_links.py.
/// </remarks>
/// <param name="Step">The costs of a step with the recipe's batch.</param>
/// <param name="Link">The network.</param>
/// <param name="Ranks">The number of ranks, 2 or more.</param>
internal sealed record BatchCosts(FitCost Step, LinkSpeed Link, int Ranks)
{
    private const double FewestSteps = 50;

    // The recipes of longer fits have larger batches, so those fits need a part of their steps.
    private const double LeastShareOfSteps = 1.0 / 7;

    // No larger one was measured.
    private const int LargestFactor = 8;

    /// <summary>Returns the factor, a power of two, for a fit of so many steps. It is 1 unless the link is the reason for more.</summary>
    public int ChooseFactor(long steps)
    {
        double neededShare = Math.Max(LeastShareOfSteps, FewestSteps / steps);
        // Up to this, a rank's share is at most a batch that its memory is known to hold.
        int largest = Math.Min(LargestFactor, Ranks / Step.FewestRanks);
        int factor = 1;
        while (2 * factor <= largest && PredictSlowdown(factor) > SyncCosts.NearFloor)
        {
            if (SyncCosts.WorthwhileGain * PredictTime(2 * factor) > PredictTime(factor)) break;
            factor *= 2;
        }

        return factor;

        double PredictTime(int times)
        {
            double shareOfSteps = neededShare + ((1 - neededShare) / times);
            return shareOfSteps * ComputeSeconds(times) * PredictSlowdown(times);
        }
    }

    /// <summary>Returns the time of a step with a multiple of the batch, without any communication.</summary>
    public double ComputeSeconds(int factor) => Step.RepeatedSeconds + (factor * Step.DividedSeconds / Ranks);

    private double PredictSlowdown(int factor)
    {
        var costs = new SyncCosts(Ranks, (long)Step.Bytes / NetworkCost.RingPasses, Link, ComputeSeconds(factor));
        return costs.PredictSlowdown(costs.Choose(mostLocalSteps: 1));
    }
}
