using System.Collections.Concurrent;
using Skein.Collectives.Simulation;
using Skein.Training.Backends;

namespace Skein.Training.Planning;

/// <summary>
/// A latency and bandwidth cost model for collectives (Thakur et al. 2005, "Optimization of collective communication operations in MPICH",
/// section 3). Immutable.
/// </summary>
internal sealed class CollectiveCosts
{
    // For longer all-reduces, the formula is exact.
    private const long LongestSimulated = 64 << 10;

    // The simulator starts a thread for each rank.
    private const int MaxSimulatedRanks = 16;

    private readonly Dictionary<CollectiveKind, (double Latency, double PerByte)> costs = [];

    // Null where the costs are measured ones.
    private ConcurrentDictionary<(int Ranks, long Bytes), double>? simulated;

    // Null unless hosts have several ranks. The network's costs depend on the number of groups that share a host's link.
    private (CollectiveCosts WithinHost, Func<int, CollectiveCosts> BetweenHosts)? cluster;

    private CollectiveCosts(bool sharedMemory) => SharedMemory = sharedMemory;

    /// <summary>Whether the ranks communicate through shared memory, which affects how many bytes they send.</summary>
    public bool SharedMemory { get; }

    /// <summary>Whether links join the ranks. Otherwise they all share the cores of the machine that was measured.</summary>
    internal bool SpansHosts => simulated is not null;

    /// <summary>The number of ranks at each end of those links.</summary>
    internal int RanksPerHost { get; private set; } = 1;

    /// <summary>
    /// Creates a cost model for a network with the given bandwidth and latency, in which every rank has a host of its own. The time of
    /// small all-reduces is estimated by simulation.
    /// </summary>
    /// <param name="bytesPerSecond">The bandwidth per rank, greater than 0.</param>
    /// <param name="latency">Seconds of each message, 0 or more.</param>
    public static CollectiveCosts OfLink(double bytesPerSecond, double latency)
    {
        var all = new CollectiveCosts(sharedMemory: false) { simulated = [] };
        foreach (CollectiveKind kind in Enum.GetValues<CollectiveKind>()) all.costs[kind] = (latency, 1 / bytesPerSecond);
        return all;
    }

    /// <summary>Creates a cost model for hosts that each have several consecutive ranks, and one link to the network.</summary>
    /// <param name="withinHost">The costs among the ranks of one host.</param>
    /// <param name="ranksPerHost">Their number.</param>
    /// <param name="bytesPerSecond">The bandwidth per host, greater than 0.</param>
    /// <param name="latency">Seconds of each message, 0 or more.</param>
    public static CollectiveCosts OfCluster(CollectiveCosts withinHost, int ranksPerHost, double bytesPerSecond, double latency)
    {
        ConcurrentDictionary<int, CollectiveCosts> links = [];
        CollectiveCosts all = OfLink(bytesPerSecond, latency);
        all.RanksPerHost = ranksPerHost;
        all.cluster = (withinHost, groups => links.GetOrAdd(groups, _ => OfLink(bytesPerSecond / groups, latency)));
        return all;
    }

    /// <summary>Fits a cost model to timings of each collective at two buffer sizes.</summary>
    /// <param name="ranks">2 or more; 1 needs no measurements.</param>
    /// <param name="sharedMemory">Whether they share memory.</param>
    /// <param name="measurements">Bytes and seconds of a small and a large buffer.</param>
    public static CollectiveCosts Measured(
        int ranks, bool sharedMemory,
        IReadOnlyDictionary<CollectiveKind, ((double Bytes, double Seconds) Small, (double Bytes, double Seconds) Large)> measurements)
    {
        var all = new CollectiveCosts(sharedMemory);
        foreach ((CollectiveKind kind, var measured) in measurements)
        {
            double sent = CollectiveVolume.BytesSent(kind, ranks, measured.Large.Bytes - measured.Small.Bytes, sharedMemory);
            double perByte = Math.Max(0, measured.Large.Seconds - measured.Small.Seconds) / sent;
            double latency = Math.Max(
                0, measured.Small.Seconds - (perByte * CollectiveVolume.BytesSent(kind, ranks, measured.Small.Bytes, sharedMemory)));
            all.costs[kind] = (latency / CollectiveVolume.Steps(kind, ranks), perByte);
        }

        return all;
    }

    /// <summary>Returns the costs of the groups along one axis of a mesh, which all communicate at once.</summary>
    public CollectiveCosts Along(MeshShape mesh, string axis)
    {
        if (cluster is not var (withinHost, betweenHosts)) return this;
        int stride = mesh.Axes.SkipWhile(one => one.Name != axis).Skip(1).Aggregate(1, static (product, one) => product * one.Size);
        bool staysInHost = mesh.WorldSize <= RanksPerHost || RanksPerHost % (stride * mesh[axis]) == 0;
        // A ring leaves a host once, however many of its ranks are there.
        return staysInHost ? withinHost : betweenHosts(Math.Min(stride, RanksPerHost));
    }

    /// <summary>Returns the predicted duration of one collective in seconds; 0 for a single rank.</summary>
    public double Seconds(CollectiveKind kind, int ranks, double bytes)
    {
        if (ranks == 1) return 0;
        (double latency, double perByte) = costs[kind];
        double sent = CollectiveVolume.BytesSent(kind, ranks, bytes, SharedMemory);
        double inParts = (CollectiveVolume.Steps(kind, ranks) * latency) + (sent * perByte);
        if (simulated is null || kind != CollectiveKind.AllReduce || bytes > LongestSimulated) return inParts;

        double recursiveDoubling = Math.Ceiling(Math.Log2(ranks)) * (latency + (bytes * perByte));
        if (ranks > MaxSimulatedRanks) return Math.Min(inParts, recursiveDoubling);
        var hosts = new SimulatedCluster(ranks, ranks) { BytesPerSecond = 1 / perByte, Latency = TimeSpan.FromSeconds(latency) };
        return simulated.GetOrAdd((ranks, (long)bytes), key => hosts.AllReduce(key.Bytes).Seconds);
    }
}
