using Skein.Federated.Devices.Statistics;

namespace Skein.Federated.Devices.Scoring;

/// <summary>
/// Divides the privacy budget that a run has charged for its scores among the models that it publishes. Gaussian releases compose by their
/// inverse variances, also if each is chosen from the earlier ones, so any shares that add up to 1 cost exactly that charge.
/// </summary>
/// <remarks>
/// An early model is scored only if there are enough clients that both its score and the final model's stand out from the noise. Otherwise
/// it keeps the latest threshold. A run that continues after its final score is not scored again.
/// </remarks>
/// <param name="whole">The noise of a single query that takes all of the budget.</param>
internal sealed class ScoreBudget(StatisticsNoise whole)
{
    // With fewer protected units for each standard deviation of the noise, an early score is not worth a worse final one.
    private const double UnitsPerDeviation = 100, SmallestShare = 1e-5;

    /// <summary>Returns the noise of each query about a model; null if it stays unscored. The budget accrues with the rounds.</summary>
    /// <param name="progress">The share of the rounds that have ended; 1 for the final model.</param>
    /// <param name="spent">The share that earlier queries have taken.</param>
    /// <param name="queries">The number of queries about the model.</param>
    /// <param name="devices">The public number of devices.</param>
    /// <param name="unitsPerDevice">The public number of held-out protected units of each.</param>
    public StatisticsNoise? Allot(double progress, double spent, int queries, int devices, double unitsPerDevice)
    {
        double share = progress - spent;
        double worthwhile = queries * Math.Pow(UnitsPerDeviation * whole.DeviationOfSum(devices) / (devices * unitsPerDevice), 2);
        if (share < SmallestShare || (progress < 1 && Math.Min(share, 1 - progress) < worthwhile)) return null;
        StatisticsNoise noise = whole with { Multiplier = whole.Multiplier * Math.Sqrt(queries / share) };
        return noise.IsValid ? noise : null;
    }

    /// <summary>Returns the share that one query with this noise takes.</summary>
    public double ShareOf(StatisticsNoise noise) => Math.Pow(whole.Multiplier / noise.Multiplier, 2);
}
