using Skein.Collectives.Primitives;

namespace Skein.Training.Strategies.DataParallelism;

/// <summary>
/// Several process groups (lanes) over the same ranks, which carry the gradient buckets in turn, so that several all-reduces can be in
/// flight. A ring all-reduce waits at every hop, for the network's latency and for a core that the backward pass is using. With several
/// lanes, these waits overlap. A bucket's sum is the same on any lane.
/// </summary>
/// <param name="groups">The process group of each lane.</param>
/// <param name="buckets">The number of buckets.</param>
internal sealed class BucketLanes(ProcessGroup[] groups, int buckets) : IDisposable
{
    private const int MaxLanes = 4;

    private readonly (ProcessGroup Group, SerialScheduler InOrder)[] lanes =
        Array.ConvertAll(groups, static group => (group, new SerialScheduler($"skein codec {group.Name}")));

    public bool AreSeveral => lanes.Length > 1;

    /// <summary>Returns a bucket's group, and a scheduler that keeps that group's calls in order.</summary>
    /// <remarks>
    /// The last bucket uses the strategy's group, so that a rank which calls another collective there gets an error at once.
    /// </remarks>
    public (ProcessGroup Group, TaskScheduler InOrder) this[int bucket] => lanes[(buckets - 1 - bucket) % lanes.Length];

    /// <summary>Opens lanes for the buckets if the group uses TCP, and otherwise uses only the group itself. Collective.</summary>
    public static BucketLanes Open(ProcessGroup group, int buckets, bool mayOverlap)
    {
        int count = mayOverlap && CanOpen(group) ? Math.Clamp(buckets, 1, MaxLanes) : 1;
        return new(group.OpenLanesAsync(count).Block(), buckets);
    }

    /// <summary>Returns whether a group uses TCP. NCCL has channels of its own, and MPI is not known to be thread-safe.</summary>
    public static bool CanOpen(ProcessGroup group) =>
        group is { UsesNetwork: true, Backend: not CollectiveBackend.Nccl, TransportName: not "mpi" };

    /// <summary>Returns the maximum number of buckets that one lane carries.</summary>
    public static int CountTurns(int buckets) => (buckets + MaxLanes - 1) / MaxLanes;

    /// <summary>Ends the schedulers' threads. The groups belong to the caller's group.</summary>
    public void Dispose()
    {
        foreach ((_, SerialScheduler scheduler) in lanes) scheduler.Dispose();
    }
}
