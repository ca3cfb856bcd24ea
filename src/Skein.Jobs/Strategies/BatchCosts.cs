using Skein.Jobs.Workers;
using Skein.Training.Strategies.Auto;
using Skein.Workloads.Scheduling;

namespace Skein.Jobs.Strategies;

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

    // Where the link is fast enough, only these ranks, factors and gains have been judged, by benchmarks/scaling/batch_growth.py.
    private const int FewestRanksOnFastLink = 16, LargestFactorOnFastLink = 4;
    private const double MinGainOnFastLink = 1.3;

    /// <summary>Returns the multiple of its samples with which a fit of so many steps keeps its loss at a multiple of its batch.</summary>
    public static double EstimateSampleFactor(double factor, long steps)
    {
        double neededShare = Math.Max(MinShareOfSteps, FewestSteps / steps);
        return 1 + ((factor - 1) * neededShare);
    }

    /// <summary>Returns the factor, a power of two, for a fit of so many steps. It exceeds 1 for a slow link or small shares.</summary>
    public int ChooseFactor(long steps)
    {
        SyncCosts usual = DescribeStep(factor: 1);
        bool waits = usual.PredictSlowdown(usual.Choose(maxLocalSteps: 1)) > SyncCosts.AcceptableSlowdown;
        if (waits) return FindFastestFactor(LargestFactor, steps);
        if (Ranks < FewestRanksOnFastLink) return 1;

        // The gain must come from the fixed costs of the passes, since so many ranks divide Muon's.
        BatchCosts divided = this with { Step = Step.DivideMuon() };
        int factor = divided.FindFastestFactor(LargestFactorOnFastLink, steps);
        return MinGainOnFastLink * divided.PredictTime(factor, steps) <= divided.PredictTime(1, steps) ? factor : 1;
    }

    /// <summary>Returns the time of a step with a multiple of the batch, without any communication.</summary>
    public double ComputeSeconds(int factor) => Step.RepeatedSeconds + (factor * Step.DividedSeconds / Ranks);

    private int FindFastestFactor(int max, long steps)
    {
        // Up to this, a rank's share is at most a batch that its memory is known to hold.
        int largest = Math.Min(max, Ranks / Step.FewestRanks);
        int factor = 1;
        while (2 * factor <= largest && SyncCosts.WorthwhileGain * PredictTime(2 * factor, steps) <= PredictTime(factor, steps))
        {
            factor *= 2;
        }

        return factor;
    }

    // For each step of the recipe. A trial is too rough to tell how much of an exchange the backward pass would hide.
    private double PredictTime(int factor, long steps)
    {
        double shareOfSteps = EstimateSampleFactor(factor, steps) / factor;
        SyncCosts costs = DescribeStep(factor);
        double exchange = costs.ListMethods(maxLocalSteps: 1).Min(costs.PredictSyncSeconds);
        return shareOfSteps * (costs.ComputeSeconds + exchange);
    }

    private SyncCosts DescribeStep(int factor) => new(Ranks, (long)Step.Bytes / NetworkCost.RingPasses, Link, ComputeSeconds(factor));
}
