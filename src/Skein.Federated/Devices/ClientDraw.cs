using Skein.Federated.Simulation;

namespace Skein.Federated.Devices;

/// <summary>Samples the devices of each round, in the same way as a simulation with the same seed.</summary>
internal static class ClientDraw
{
    /// <summary>Randomly selects a fraction of the available clients for a round, and returns their numbers in ascending order.</summary>
    /// <param name="seed">With the round it decides everything.</param>
    /// <param name="round">The round, from 1.</param>
    /// <param name="present">The available clients, in ascending order.</param>
    /// <param name="fraction">The fraction of them to sample, in (0, 1].</param>
    public static int[] Draw(long seed, int round, IReadOnlyList<int> present, double fraction)
    {
        int count = FederatedSimulation.ClientsOf(present.Count, fraction);
        return [.. ClientSampler.Draw(seed, round, present.Count, count, dropout: 0).Select(entry => present[entry.Client])];
    }
}
