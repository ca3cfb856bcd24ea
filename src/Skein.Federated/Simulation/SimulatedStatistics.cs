using Skein.Federated.Devices.Statistics;
using Skein.Federated.Privacy;

namespace Skein.Federated.Simulation;

/// <summary>Computes a federation's column statistics in one process, with the queries and the noise that devices would use.</summary>
internal static class SimulatedStatistics
{
    /// <summary>Returns the statistics of the clients' rows together.</summary>
    /// <param name="plan">The columns.</param>
    /// <param name="clients">Each client's training rows.</param>
    /// <param name="privacy">The privacy that the simulation will train with; null for exact statistics.</param>
    /// <param name="secureAggregation">Whether the simulation uses secure aggregation, which changes only who adds the noise.</param>
    /// <exception cref="ArgumentException">
    /// With privacy, a number column has no range or the statistics have no noise multiplier.
    /// </exception>
    public static PooledStatistics Compute(
        StatisticsPlan plan, IReadOnlyCollection<LocalColumns> clients, DifferentialPrivacy? privacy = null,
        bool secureAggregation = false) =>
        new StatisticsSurvey(plan, privacy?.NoiseOfStatistics(secureAggregation)).Simulate(clients, privacy?.Generator);
}
