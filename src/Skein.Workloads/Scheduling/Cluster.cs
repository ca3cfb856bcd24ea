using Skein.Collectives;
using Skein.Training.Strategies.Auto;

namespace Skein.Workloads.Scheduling;

/// <summary>The ranks of a job, and the network between their hosts.</summary>
/// <param name="Workers">The number of ranks.</param>
/// <param name="WorkersPerHost">The number of the first ranks that share a host, and so communicate almost for free.</param>
/// <param name="Latency">The seconds in which every rank exchanges a short message with every other.</param>
/// <param name="BytesPerSecond">The rate at which one rank sends while all do.</param>
internal sealed record Cluster(int Workers, int WorkersPerHost, double Latency, double BytesPerSecond)
{
    public int Hosts => CountHosts(Workers);

    /// <summary>Returns the number of hosts that so many ranks need.</summary>
    public int CountHosts(int ranks) => (ranks + WorkersPerHost - 1) / WorkersPerHost;

    /// <inheritdoc cref="LinkSpeed.Measure"/>
    public static Cluster Measure(ProcessGroup group, int workersPerHost)
    {
        var link = LinkSpeed.Measure(group);
        return new(group.WorldSize, workersPerHost, link.Latency, link.BytesPerSecond);
    }
}
