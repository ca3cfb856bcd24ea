using Skein.Training;
using Skein.Workloads.Scheduling;

namespace Skein.Jobs;

/// <summary>Predicts the time that a fit takes to reach the same loss with a multiple of its batch.</summary>
/// <remarks>
/// A larger batch needs more samples for the same loss, because a fit cannot do with fewer than a certain number of steps (McCandlish et
/// al. 2018, "An empirical model of large-batch training"). The constants are from the tuning data of benchmarks/scaling/slow_links.py.
/// <para>
/// The batch grows by at most the number of workers, and at most eightfold. The plan says so, a resumed run keeps that batch on any link,
/// and the summary's <c>chosen_strategy</c> repeats it.
/// </para>
/// </remarks>
/// <param name="Step">The costs of a step with the recipe's batch.</param>
/// <param name="Link">The network.</param>
/// <param name="Ranks">The number of ranks, 2 or more.</param>
internal sealed record BatchCosts(FitCost Step, LinkSpeed Link, int Ranks)
{
    // The Llama needed about 40, and the CNN about 65.
    private const double FewestSteps = 60;

    // The recipes of longer fits have larger batches, so those fits need a part of their steps.
    private const double MinShareOfSteps = 1.0 / 7;

    // No larger one was measured.
    private const int LargestFactor = 8;

    /// <summary>Returns the factor, a power of two, for a fit of so many steps. It is 1 unless the link is the reason for more.</summary>
    public int ChooseFactor(long steps)
    {
        SyncCosts usual = DescribeStep(factor: 1);
        if (usual.PredictSlowdown(usual.Choose(maxLocalSteps: 1)) <= SyncCosts.AcceptableSlowdown) return 1;

        // Up to this, a rank's share is at most a batch that its memory is known to hold.
        int largest = Math.Min(LargestFactor, Ranks / Step.FewestRanks);
        int factor = 1;
        while (2 * factor <= largest && SyncCosts.WorthwhileGain * PredictTime(2 * factor, steps) <= PredictTime(factor, steps))
        {
            factor *= 2;
        }

        return factor;
    }

    /// <summary>Returns the time of a step with a multiple of the batch, without any communication.</summary>
    public double ComputeSeconds(int factor) => Step.RepeatedSeconds + (factor * Step.DividedSeconds / Ranks);

    // For each step of the recipe. A trial is too rough to tell how much of an exchange the backward pass would hide.
    private double PredictTime(int factor, long steps)
    {
        double neededShare = Math.Max(MinShareOfSteps, FewestSteps / steps);
        double shareOfSteps = neededShare + ((1 - neededShare) / factor);
        SyncCosts costs = DescribeStep(factor);
        double exchange = costs.ListMethods(maxLocalSteps: 1).Min(costs.PredictSyncSeconds);
        return shareOfSteps * (costs.ComputeSeconds + exchange);
    }

    private SyncCosts DescribeStep(int factor) => new(Ranks, (long)Step.Bytes / NetworkCost.RingPasses, Link, ComputeSeconds(factor));
}
